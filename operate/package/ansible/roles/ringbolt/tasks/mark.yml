---
- name: Mark the node as unfinished
  ansible.builtin.copy:
    content: |
      Ansible has begun to change this node. Its next run restarts the node, ends its drain, and removes this file.
    dest: "{{ ringbolt_unfinished_file }}"
    mode: "0644"
  diff: false
