---
# The only node that may be down is one that an earlier run left so. Its restart takes nothing from the cluster.
- name: Refuse a cluster with a node that is down
  ansible.builtin.assert:
    that: ringbolt_down == [] or (ringbolt_down | length == 1 and ringbolt_down[0].is_unfinished)
    fail_msg: >-
      No node was restarted, because the cluster is not healthy. These nodes do not serve:
      {{ ringbolt_down | map(attribute='host') | join(', ') }}. See `systemctl status ringbolt` there.
    quiet: true

- name: Refuse log directories without the node's data
  ansible.builtin.assert:
    that: ringbolt_state.has_data
    fail_msg: >-
      No node was restarted, because none of ringbolt_log_dirs holds this node's data:
      {{ ringbolt_log_dirs | join(', ') }}.
    quiet: true

- name: Refuse an unhealthy cluster
  ansible.builtin.import_tasks: preflight.yml
  when: ringbolt_down == []

- name: Wait for all nodes
  ansible.builtin.import_tasks: barrier.yml
  vars:
    ringbolt_barrier: the end of the health check

- name: Start the node at boot
  ansible.builtin.systemd:
    name: ringbolt
    enabled: true
  when: ringbolt_state.reasons == []

- name: Plan the restarts
  ansible.builtin.debug:
    msg: "{{ inventory_hostname }} restarts, because {{ ringbolt_state.reasons | join(' and ') }}."
  when: ringbolt_state.reasons != []
  changed_when: true

# An unfinished node goes first, because no other can be drained while it is down or drained.
- name: Take the nodes in turn
  ansible.builtin.include_tasks: turn.yml
  loop: >-
    {{ (ringbolt_down + ringbolt_states | selectattr('is_unfinished') | list + ringbolt_states | selectattr('reasons') | list)
       | map(attribute='host') | unique | list }}
  loop_control:
    loop_var: ringbolt_turn
  when: not ansible_check_mode
