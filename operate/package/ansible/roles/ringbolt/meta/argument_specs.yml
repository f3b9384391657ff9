---
argument_specs:
  main:
    short_description: Install, configure and upgrade a Ringbolt cluster
    description:
      - Each node is a broker and a controller. The nodes of a new cluster start together.
      - A running cluster gets a new package or changed settings one node at a time, and only while it is healthy.
    options:
      ringbolt_package:
        description: The .deb or .rpm to install, as a path on the machine that runs Ansible.
        type: str
        required: true
      ringbolt_cluster_id:
        description: The C(cluster.id), which is the same on all nodes and never changes.
        type: str
        required: true
      ringbolt_node_id:
        description: The host's C(node.id), which never changes.
        type: int
        required: true
      ringbolt_hosts:
        description: The 3, 5 or 7 hosts of the cluster, in the order of their restarts. The default is the group C(ringbolt).
        type: list
        elements: str
      ringbolt_package_options:
        description: Further options for C(dpkg --install) or C(rpm --upgrade).
        type: list
        elements: str
        default: []
      ringbolt_address:
        description:
          - The name or address at which clients and the other nodes reach the host. The default is C(ansible_host).
          - Put an IPv6 address in brackets.
        type: str
      ringbolt_listeners:
        description: The C(listeners). The default has PLAINTEXT on port 9092, CONTROLLER on 9093 and REPLICATION on 9094.
        type: list
        elements: str
      ringbolt_advertised_listeners:
        description: The C(advertised.listeners). The default has PLAINTEXT and REPLICATION at O(ringbolt_address).
        type: list
        elements: str
      ringbolt_controller_address:
        description: The host's HOST:PORT in C(controller.quorum.voters). The default is port 9093 of O(ringbolt_address).
        type: str
      ringbolt_log_dirs:
        description: The C(log.dirs). The role creates them for the user ringbolt, so mount their drives first.
        type: list
        elements: str
        default: [/var/lib/ringbolt/data]
      ringbolt_settings:
        description: Further settings by name. Each value must be text. The role escapes the values, and does not print them.
        type: dict
        default: {}
      ringbolt_files:
        description:
          - Files for /etc/ringbolt, such as key stores. Each name there maps to a path on the machine that runs Ansible.
          - They are copied to all nodes at once, and cause no restart. Only root and the group ringbolt can read them.
        type: dict
        default: {}
      ringbolt_bootstrap_server:
        description: The HOST:PORT at which the command line reaches this node. The default is port 9092 of O(ringbolt_address).
        type: str
      ringbolt_command_config:
        description: The path on the node of a client's properties, for the command line's C(--command-config).
        type: str
        default: ""
      ringbolt_accepted_dangers:
        description: The names of checks, such as C(file system), whose dangers in C(ringbolt check) do not stop the role.
        type: list
        elements: str
        default: []
      ringbolt_finalize_features:
        description: The features, such as C(metadata.version), to raise to their highest level. That cannot be undone.
        type: list
        elements: str
        default: []
      ringbolt_health_seconds:
        description: The role waits at least this long for a healthy cluster before it refuses to begin.
        type: int
        default: 20
      ringbolt_wait_seconds:
        description: The role waits at least this long for each drain, for each node to serve, and for its replicas to catch up.
        type: int
        default: 600
      ringbolt_staging_parent:
        description: The role unpacks the package below this directory for the length of a run. Its mount must allow programs to run.
        type: str
        default: /var/cache
