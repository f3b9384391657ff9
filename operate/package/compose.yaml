# One Ringbolt broker for development. Build the image first (see the Dockerfile), and then in this directory:
#
#   docker compose up
#
# Clients on this machine connect to 127.0.0.1:9092, and other services of this file to ringbolt:19092.
services:
  ringbolt:
    image: ringbolt:0.4.0
    ports:
      - 127.0.0.1:9092:9092
      - 127.0.0.1:9644:9644
    environment:
      RINGBOLT_LISTENERS: HOST://:9092,CONTAINERS://:19092
      RINGBOLT_ADVERTISED_LISTENERS: HOST://127.0.0.1:9092,CONTAINERS://ringbolt:19092
      RINGBOLT_SHARDS: "1"
      RINGBOLT_GROUP_INITIAL_REBALANCE_DELAY_MS: "0"
    mem_limit: 1g
    # Without this profile, the broker runs on epoll.
    security_opt:
      - seccomp=seccomp.json
    healthcheck:
      test: [CMD, ringbolt, topic, list]
      interval: 5s
    volumes:
      - data:/var/lib/ringbolt
volumes:
  data:
