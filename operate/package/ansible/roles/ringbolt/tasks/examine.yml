---
# The package would create the same user, but the files need its group first.
- name: Copy the files that the settings name
  when: ringbolt_files | length > 0
  block:
    - name: Prepare the directory of the files
      ansible.builtin.import_tasks: account.yml

    - name: Copy the files
      ansible.builtin.copy:
        src: "{{ item.value }}"
        dest: /etc/ringbolt/{{ item.key }}
        owner: root
        group: ringbolt
        mode: "0640"
      loop: "{{ ringbolt_files | dict2items }}"
      diff: false
      register: ringbolt_copied

# These tasks write only to the staging directory, which the run removes. So they also run with --check.
- name: Stage the package and the settings
  check_mode: false
  diff: false
  block:
    - name: Create the staging directory
      ansible.builtin.file:
        path: "{{ ringbolt_staging }}"
        state: directory
        owner: root
        mode: "0700"
      changed_when: false

    - name: Stage the package
      ansible.builtin.copy:
        src: "{{ ringbolt_package }}"
        dest: "{{ ringbolt_staged_package }}"
        mode: "0600"
      changed_when: false

    - name: Stage the settings
      ansible.builtin.template:
        src: ringbolt.properties.j2
        dest: "{{ ringbolt_staged_settings }}"
        mode: "0600"
      changed_when: false

    - name: Compare the node with them
      ansible.builtin.command:
        argv: >-
          {{ ['sh', '-s', ringbolt_staged_package, ringbolt_staged_settings, ringbolt_settings_file, ringbolt_unfinished_file]
             + ringbolt_log_dirs }}
        stdin: "{{ lookup('ansible.builtin.file', 'examine.sh') }}"
      register: ringbolt_examined
      changed_when: false

- name: Note the node's state
  ansible.builtin.set_fact:
    ringbolt_state: "{{ ringbolt_found | combine({'host': inventory_hostname, 'id': ringbolt_node_id | int, 'reasons': ringbolt_reasons}) }}"
  vars:
    ringbolt_found: "{{ ringbolt_examined.stdout | from_json }}"
    ringbolt_reasons: >-
      {{ (['it needs the package'] if ringbolt_found.needs_package else [])
         + (['it needs the settings'] if ringbolt_found.needs_settings else [])
         + (['its binary was replaced'] if ringbolt_found.runs_replaced_binary else [])
         + (['an earlier run did not finish'] if ringbolt_found.is_unfinished else []) }}

- name: Validate the settings with the package's binary
  when: ringbolt_state.reasons != []
  vars:
    # With --check, new files are not there yet.
    ringbolt_files_are_due: "{{ ansible_check_mode and ringbolt_copied is changed }}"
  block:
    - name: Run ringbolt check
      ansible.builtin.command:
        argv: ["{{ ringbolt_binary }}", check, --config, "{{ ringbolt_staged_settings }}", --format, json]
      check_mode: false
      register: ringbolt_checked
      changed_when: false
      failed_when: ringbolt_checked.stdout is not match('{')

    # Its other dangers, such as a listener without TLS, are the operator's choice.
    - name: Load the keys and certificates
      ansible.builtin.command:
        argv: ["{{ ringbolt_binary }}", check, security, --config, "{{ ringbolt_staged_settings }}"]
      when: not ringbolt_files_are_due
      check_mode: false
      register: ringbolt_loaded
      changed_when: false
      failed_when: "'The node will not start' in ringbolt_loaded.stdout"

    - name: Refuse invalid settings and dangers
      ansible.builtin.assert:
        that: ringbolt_faults == []
        fail_msg: "No node was restarted, because `ringbolt check` found this: {{ ringbolt_faults | join(' | ') }}"
        quiet: true
      vars:
        ringbolt_report: "{{ ringbolt_checked.stdout | from_json }}"
        ringbolt_dangers: >-
          {{ ringbolt_report.sections | map(attribute='findings') | flatten | selectattr('level', 'eq', 'danger')
             | rejectattr('check', 'in', ringbolt_accepted_dangers + (['key store'] if ringbolt_files_are_due else [])) | list }}
        ringbolt_faults: >-
          {{ ringbolt_report['keys'].must_change
             + ringbolt_dangers | map(attribute='check') | zip(ringbolt_dangers | map(attribute='text')) | map('join', ': ') | list }}

- name: Wait for all nodes
  ansible.builtin.import_tasks: barrier.yml
  vars:
    ringbolt_barrier: the end of the validation
