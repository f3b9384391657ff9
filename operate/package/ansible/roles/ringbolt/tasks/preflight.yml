---
- name: Check the running cluster
  ansible.builtin.import_tasks: health.yml
  vars:
    ringbolt_patience: "{{ ringbolt_health_seconds }}"

- name: List the brokers
  ansible.builtin.command:
    argv: "{{ [ringbolt_binary, 'cluster', 'status', '--format', 'json'] + ringbolt_connection }}"
  check_mode: false
  register: ringbolt_listed
  changed_when: false

- name: Refuse a bootstrap server of another cluster
  ansible.builtin.assert:
    that: (ringbolt_listed.stdout | from_json).id == ringbolt_cluster_id
    fail_msg: "{{ ringbolt_bootstrap_server }} belongs to the cluster {{ (ringbolt_listed.stdout | from_json).id }}."
    quiet: true

- name: Refuse a drain that is not this role's
  ansible.builtin.assert:
    that: ringbolt_drained == []
    fail_msg: Somebody has drained broker {{ ringbolt_drained | join(' and ') }}. End that with `ringbolt cluster drain ID --undo`.
    quiet: true
  vars:
    ringbolt_drained: >-
      {{ (ringbolt_listed.stdout | from_json).brokers | selectattr('state', 'eq', 'drained') | map(attribute='id')
         | reject('in', ringbolt_states | selectattr('is_unfinished') | map(attribute='id') | list) | list }}
