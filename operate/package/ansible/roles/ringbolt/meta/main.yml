---
galaxy_info:
  role_name: ringbolt
  namespace: ringbolt
  author: The Ringbolt authors
  description: Installs, configures and upgrades a Ringbolt cluster, one node at a time
  license: Apache-2.0
  min_ansible_version: "2.14"
dependencies: []
