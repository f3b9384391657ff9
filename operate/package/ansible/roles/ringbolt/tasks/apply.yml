---
# Another program, such as unattended-upgrades, may hold the lock of the package database.
- name: Install the package
  ansible.builtin.command:
    argv: "{{ ringbolt_installers[ringbolt_format] + ringbolt_package_options + [ringbolt_staged_package] }}"
  when: ringbolt_state.needs_package
  register: ringbolt_installed
  changed_when: true
  until: ringbolt_installed.rc == 0 or ' lock' not in ringbolt_installed.stderr
  retries: "{{ ringbolt_wait_seconds | int // 5 + 1 }}"
  delay: 5

- name: Write the settings
  ansible.builtin.copy:
    src: "{{ ringbolt_staged_settings }}"
    remote_src: true
    dest: "{{ ringbolt_settings_file }}"
    owner: root
    group: ringbolt
    mode: "0640"
  diff: false

- name: Create the log directories
  ansible.builtin.file:
    path: "{{ item }}"
    state: directory
    owner: ringbolt
    group: ringbolt
    mode: "0700"
  loop: "{{ ringbolt_log_dirs }}"

- name: Start the node with them
  block:
    # The reload lets the unit wait for the mounts of log.dirs.
    - name: Restart the node
      ansible.builtin.systemd:
        name: ringbolt
        state: restarted
        enabled: true
        daemon_reload: true

  rescue:
    - name: Give up
      ansible.builtin.import_tasks: give_up.yml
