---
- name: Plan the first start
  ansible.builtin.debug:
    msg: "{{ inventory_hostname }} starts as node {{ ringbolt_node_id }} of the new cluster {{ ringbolt_cluster_id }}."
  changed_when: true

# A new quorum forms only when all its voters run, so all nodes start together.
- name: Start all nodes
  when: not ansible_check_mode
  block:
    - name: Prepare the directory of the mark
      ansible.builtin.import_tasks: account.yml

    - name: Begin
      ansible.builtin.import_tasks: mark.yml

    - name: Install, configure and start the node
      ansible.builtin.import_tasks: apply.yml

    - name: Wait for all starts
      ansible.builtin.import_tasks: barrier.yml
      vars:
        ringbolt_barrier: the forming of the quorum

    - name: Wait for the quorum
      ansible.builtin.import_tasks: serve.yml

    - name: Mark the node as finished
      ansible.builtin.file:
        path: "{{ ringbolt_unfinished_file }}"
        state: absent

    - name: Wait for all nodes
      ansible.builtin.import_tasks: barrier.yml
      vars:
        ringbolt_barrier: the end of the first start

    - name: Check the new cluster
      ansible.builtin.import_tasks: health.yml
      vars:
        ringbolt_patience: "{{ ringbolt_wait_seconds }}"
