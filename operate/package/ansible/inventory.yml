---
# Three nodes. `ansible-doc --type role --roles-path roles ringbolt` explains all variables.
ringbolt:
  hosts:
    node1: {ansible_host: 10.0.0.1, ringbolt_node_id: 1}
    node2: {ansible_host: 10.0.0.2, ringbolt_node_id: 2}
    node3: {ansible_host: 10.0.0.3, ringbolt_node_id: 3}
  vars:
    ringbolt_package: ringbolt_0.4.0-1_amd64.deb
    # Give each cluster an id of its own, and never change it.
    ringbolt_cluster_id: my-cluster
    # Put every value in quotes.
    ringbolt_settings:
      log.retention.hours: "72"
