---
- name: Wait until the cluster is healthy
  ansible.builtin.command:
    argv: "{{ [ringbolt_binary, 'cluster', 'status', '--check'] + ringbolt_connection }}"
  check_mode: false
  register: ringbolt_health
  changed_when: false
  until: ringbolt_health.rc == 0
  retries: "{{ ringbolt_patience | int // 2 + 1 }}"
  delay: 2
