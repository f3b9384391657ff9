---
- name: Check the cluster before this node's turn
  ansible.builtin.import_tasks: preflight.yml
  when: ringbolt_state.is_serving

- name: Begin
  ansible.builtin.import_tasks: mark.yml

- name: Make the node safe to stop
  when: ringbolt_state.is_serving
  block:
    - name: Drain the node
      ansible.builtin.command:
        argv: "{{ ringbolt_drain }}"
      register: ringbolt_drain_result
      changed_when: true

  rescue:
    - name: Undo the failed drain
      ansible.builtin.command:
        argv: "{{ ringbolt_drain + ['--undo'] }}"
      changed_when: true

    - name: Remove the mark of this run
      ansible.builtin.file:
        path: "{{ ringbolt_unfinished_file }}"
        state: absent
      when: not ringbolt_state.is_unfinished

    - name: Stop at the node that the cluster needs
      ansible.builtin.fail:
        msg: |-
          {{ inventory_hostname }} was not restarted, because its drain failed.
          {{ ringbolt_drain_result.stdout }}

- name: Install, configure and restart the node
  ansible.builtin.import_tasks: apply.yml

- name: Wait for the node
  ansible.builtin.import_tasks: serve.yml

- name: Undo the drain
  ansible.builtin.command:
    argv: "{{ ringbolt_drain + ['--undo'] }}"
  changed_when: true

- name: Check the cluster with the restarted node
  ansible.builtin.import_tasks: health.yml
  vars:
    ringbolt_patience: "{{ ringbolt_wait_seconds }}"

- name: Mark the node as finished
  ansible.builtin.file:
    path: "{{ ringbolt_unfinished_file }}"
    state: absent
