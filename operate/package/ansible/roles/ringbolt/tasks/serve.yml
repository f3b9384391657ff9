---
# The unit also counts as started while the node waits for its quorum.
- name: See the start through
  vars:
    ringbolt_is_active: "{{ 'ActiveState=active' in ringbolt_unit.stdout_lines }}"
    ringbolt_is_serving: "{{ 'StatusText=Serving' in ringbolt_unit.stdout }}"
  block:
    - name: Wait until the node serves  # noqa: command-instead-of-module
      ansible.builtin.command:
        argv: [systemctl, show, ringbolt, --property, "ActiveState,StatusText"]
      register: ringbolt_unit
      changed_when: false
      until: ringbolt_is_serving or not ringbolt_is_active
      failed_when: not (ringbolt_is_serving and ringbolt_is_active)
      retries: "{{ ringbolt_wait_seconds | int // 2 + 1 }}"
      delay: 2

  rescue:
    - name: Give up
      ansible.builtin.import_tasks: give_up.yml
