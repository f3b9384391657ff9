---
# Set no `serial` here: the role needs all nodes in one batch, and takes them in turn by itself.
- name: Install, configure and upgrade Ringbolt
  hosts: ringbolt
  become: true
  gather_facts: false
  roles:
    - ringbolt
