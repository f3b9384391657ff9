---
- name: Read the node's log
  ansible.builtin.command:
    argv: [journalctl, --unit, ringbolt, --lines, "10", --output, cat, --no-pager]
  register: ringbolt_log
  changed_when: false

- name: Stop at the node that does not serve
  ansible.builtin.fail:
    msg: |-
      {{ inventory_hostname }} does not serve. Remove the cause, and run the playbook again. Its log ends with:
      {{ ringbolt_log.stdout }}
