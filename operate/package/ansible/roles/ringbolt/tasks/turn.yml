---
- name: Take the turn of {{ ringbolt_turn }}
  ansible.builtin.include_tasks: restart.yml
  when: inventory_hostname == ringbolt_turn

- name: Wait for that node
  ansible.builtin.import_tasks: barrier.yml
  vars:
    ringbolt_barrier: the end of the turn of {{ ringbolt_turn }}
