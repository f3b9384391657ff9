---
ringbolt_settings_file: /etc/ringbolt/ringbolt.properties
# It exists from before the first change to a node until the node is back. Unlike a handler, it outlives an interrupted run.
ringbolt_unfinished_file: /etc/ringbolt/ansible-unfinished
ringbolt_staging: "{{ ringbolt_staging_parent }}/ringbolt-ansible"
ringbolt_format: "{{ ringbolt_package | splitext | last | replace('.', '') }}"
ringbolt_staged_package: "{{ ringbolt_staging }}/ringbolt.{{ ringbolt_format }}"
ringbolt_staged_settings: "{{ ringbolt_staging }}/ringbolt.properties"
# All commands use the binary of the given package, so they work before and during its installation.
ringbolt_binary: "{{ ringbolt_staging }}/usr/bin/ringbolt"
ringbolt_connection: >-
  {{ ['--bootstrap-server', ringbolt_bootstrap_server]
     + (['--command-config', ringbolt_command_config] if ringbolt_command_config else []) }}
ringbolt_drain: >-
  {{ [ringbolt_binary, 'cluster', 'drain', ringbolt_node_id | string, '--wait', ringbolt_wait_seconds ~ 's'] + ringbolt_connection }}
ringbolt_installers:
  deb: [dpkg, --install, --force-confold]
  rpm: [rpm, --upgrade, --oldpackage, --replacepkgs]

# What all nodes have told of themselves, in the order of ringbolt_hosts.
ringbolt_members: "{{ ringbolt_hosts | map('extract', hostvars, 'ringbolt_member') | list }}"
ringbolt_states: "{{ ringbolt_hosts | map('extract', hostvars, 'ringbolt_state') | list }}"
ringbolt_down: "{{ ringbolt_states | rejectattr('is_serving') | list }}"

# ringbolt_settings may override these, which are the block for three nodes in the package's file.
ringbolt_default_settings:
  admin.listener: 127.0.0.1:9644
  controller.listener.names: CONTROLLER
  inter.broker.listener.name: REPLICATION
  default.replication.factor: "3"
  min.insync.replicas: "2"
  controller.quorum.election.timeout.ms: "1000"
  broker.session.timeout.ms: "4000"
# It may not override these, because the role relies on them.
ringbolt_own_settings:
  node.id: "{{ ringbolt_node_id }}"
  cluster.id: "{{ ringbolt_cluster_id }}"
  process.roles: broker,controller
  controller.quorum.voters: "{{ ringbolt_members | sort(attribute='id') | map(attribute='voter') | join(',') }}"
  listeners: "{{ ringbolt_listeners | join(',') }}"
  advertised.listeners: "{{ ringbolt_advertised_listeners | join(',') }}"
  log.dirs: "{{ ringbolt_log_dirs | join(',') }}"
ringbolt_own_names: [node.id, broker.id, cluster.id, process.roles, controller.quorum.voters, listeners, advertised.listeners, log.dirs, log.dir]
