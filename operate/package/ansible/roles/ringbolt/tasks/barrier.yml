---
# Ansible goes on with the other hosts when one fails or becomes unreachable. Here they all stop instead.
- name: Note that this node has come to {{ ringbolt_barrier }}
  ansible.builtin.set_fact:
    ringbolt_reached: "{{ ringbolt_barrier }}"

- name: Stop unless all nodes have come to {{ ringbolt_barrier }}
  ansible.builtin.assert:
    that: ringbolt_absent == []
    fail_msg: This node stops, because {{ ringbolt_absent | join(' and ') }} failed before {{ ringbolt_barrier }}.
    quiet: true
  vars:
    ringbolt_absent: >-
      {{ ringbolt_hosts | zip(ringbolt_hosts | map('extract', hostvars) | map(attribute='ringbolt_reached', default=''))
         | rejectattr(1, 'eq', ringbolt_barrier) | map('first') | list }}
