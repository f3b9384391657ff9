---
- name: Check that the play has the whole cluster
  ansible.builtin.assert:
    that:
      - ringbolt_hosts | length in [3, 5, 7]
      - inventory_hostname in ringbolt_hosts
      - ringbolt_hosts is subset(ansible_play_batch)
    fail_msg: >-
      The role needs all 3, 5 or 7 hosts of a cluster in one batch, so use neither --limit nor serial.
      The cluster has {{ ringbolt_hosts | join(', ') }}, and the batch has {{ ansible_play_batch | join(', ') }}.
    quiet: true

- name: Check the package's name
  ansible.builtin.assert:
    that: ringbolt_format in ringbolt_installers
    fail_msg: ringbolt_package must end in .deb or .rpm, but is {{ ringbolt_package }}.
    quiet: true

# YAML reads 0123 as 83, 1.10 as 1.1 and `off` as False, and the text is lost before the role sees it.
- name: Check that the settings are text
  ansible.builtin.assert:
    that: ringbolt_not_text == []
    fail_msg: >-
      These values are not text: {{ ringbolt_not_text | join(', ') }}. Put them in quotes, and end an expression with `| string`.
    quiet: true
  vars:
    ringbolt_not_text: >-
      {{ ringbolt_settings | dict2items | rejectattr('value', 'string') | rejectattr('value', 'vault_encrypted') | map(attribute='key') | list
         + ([] if ringbolt_cluster_id is string else ['ringbolt_cluster_id']) }}

- name: Check the names of the settings
  ansible.builtin.assert:
    that: ringbolt_refused == []
    fail_msg: Remove these from ringbolt_settings. They are malformed, or the role sets them from other variables. {{ ringbolt_refused }}
    quiet: true
  vars:
    ringbolt_refused: >-
      {{ ringbolt_settings | reject('match', '[A-Za-z0-9._-]+\Z') | list
         + ringbolt_settings | select('in', ringbolt_own_names) | list }}

- name: Tell the other nodes of this one
  ansible.builtin.set_fact:
    ringbolt_member:
      id: "{{ ringbolt_node_id | int }}"
      cluster: "{{ ringbolt_cluster_id }}"
      voter: "{{ ringbolt_node_id }}@{{ ringbolt_controller_address }}"

- name: Wait for all nodes
  ansible.builtin.import_tasks: barrier.yml
  vars:
    ringbolt_barrier: the end of the inventory's checks

- name: Check the ids
  ansible.builtin.assert:
    that:
      - ringbolt_members | map(attribute='id') | unique | length == ringbolt_hosts | length
      - ringbolt_members | map(attribute='cluster') | unique | length == 1
    fail_msg: Each host needs a ringbolt_node_id of its own, and all need the same ringbolt_cluster_id. They have {{ ringbolt_members }}.
    quiet: true
