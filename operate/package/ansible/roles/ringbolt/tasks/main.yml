---
- name: Check the inventory
  ansible.builtin.import_tasks: inventory.yml

- name: Bring the cluster to the state of the inventory
  block:
    - name: Examine the nodes
      ansible.builtin.import_tasks: examine.yml

    # A node that has data belongs to a cluster, unless this role has not finished its first start.
    - name: Start a new cluster, or change the running one
      ansible.builtin.include_tasks: "{{ 'new_cluster.yml' if ringbolt_is_new else 'running_cluster.yml' }}"
      vars:
        ringbolt_is_new: >-
          {{ ringbolt_states | selectattr('is_serving') | list == []
             and ringbolt_states | selectattr('has_data') | rejectattr('is_unfinished') | list == [] }}

    # With --check, a node that is still to change cannot tell which levels it will support.
    - name: Finalize the features
      ansible.builtin.command:
        argv: >-
          {{ [ringbolt_binary, 'cluster', 'upgrade', '--feature', item, '--dry-run' if ansible_check_mode else '--yes', '--format', 'json']
             + ringbolt_connection }}
      loop: "{{ ringbolt_finalize_features }}"
      when:
        - inventory_hostname == ringbolt_hosts[0]
        - not ansible_check_mode or ringbolt_states | selectattr('reasons') | list == []
      check_mode: false
      register: ringbolt_levels
      changed_when: ringbolt_levels.rc == 0 and (ringbolt_levels.stdout | from_json)['from'] != (ringbolt_levels.stdout | from_json)['to']

  always:
    - name: Remove the staged package and settings
      ansible.builtin.file:
        path: "{{ ringbolt_staging }}"
        state: absent
      check_mode: false
      diff: false
      changed_when: false
