---
# meta/argument_specs.yml explains these, and the three that have no default.
ringbolt_hosts: "{{ groups['ringbolt'] }}"
ringbolt_package_options: []

ringbolt_address: "{{ ansible_host | default(inventory_hostname) }}"
ringbolt_listeners:
  - PLAINTEXT://:9092
  - CONTROLLER://{{ ringbolt_address }}:9093
  - REPLICATION://{{ ringbolt_address }}:9094
ringbolt_advertised_listeners:
  - PLAINTEXT://{{ ringbolt_address }}:9092
  - REPLICATION://{{ ringbolt_address }}:9094
ringbolt_controller_address: "{{ ringbolt_address }}:9093"
ringbolt_log_dirs:
  - /var/lib/ringbolt/data
ringbolt_settings: {}
ringbolt_files: {}

ringbolt_bootstrap_server: "{{ ringbolt_address }}:9092"
ringbolt_command_config: ""

ringbolt_accepted_dangers: []
ringbolt_finalize_features: []
ringbolt_health_seconds: 20
ringbolt_wait_seconds: 600
ringbolt_staging_parent: /var/cache
