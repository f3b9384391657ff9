---
- name: Create the group ringbolt
  ansible.builtin.group:
    name: ringbolt
    system: true

- name: Create the user ringbolt
  ansible.builtin.user:
    name: ringbolt
    group: ringbolt
    system: true
    home: /var/lib/ringbolt
    create_home: false
    shell: /usr/sbin/nologin

- name: Create /etc/ringbolt
  ansible.builtin.file:
    path: /etc/ringbolt
    state: directory
    owner: root
    group: ringbolt
    mode: "0750"
