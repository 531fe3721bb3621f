# A worked example of clients outside the containers' network, behind ports that are mapped (the same holds for translated
# addresses): three nodes on one machine, each published at a port of its own.
#
#     docker compose -f docker/external.yml up -d
#     redis-cli -c -p 7001 SET greeting hello
#
# The ports are published on loopback. For other machines, set LARDER_EXTERNAL_BIND and LARDER_EXTERNAL_HOST.
#
# Each node has a port for clients outside (cluster-external-port). Whoever comes in by it is told, in CLUSTER SLOTS,
# SHARDS and NODES and in MOVED, the addresses at which the outside reaches the nodes; whoever comes in by the usual port
# is told those of the containers. What is announced must be what is published, so every node has lines of its own here.
# A cluster that scales by one number has no such lines: its clients outside use the gateway instead.

x-node: &node
  image: ${LARDER_IMAGE:-larder}
  # The image's entry point is for replacing Redis's image, and starts as root.
  entrypoint: [/larder]
  user: "999:999"
  stop_grace_period: 2h
  mem_limit: ${LARDER_MEMORY:-512m}
  # 0 for no limit. A node that has used up its quota pauses, and so do the writes that it replicates.
  cpus: ${LARDER_CPUS:-0}
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-environment: &environment
  LARDER_CLUSTER_SEEDS: larder-1 larder-2 larder-3
  LARDER_CLUSTER_BOOTSTRAP_EXPECT: 3
  LARDER_CLUSTER_SECRET: ${LARDER_CLUSTER_SECRET:?set it to the output of openssl rand -hex 32}
  LARDER_REQUIREPASS: ${LARDER_REQUIREPASS?set it to a password for clients}
  # Milliseconds after which a silent node counts as failed. Raise it on a machine that pauses, such as a busy laptop.
  LARDER_CLUSTER_NODE_TIMEOUT: ${LARDER_CLUSTER_NODE_TIMEOUT:-700}
  LARDER_CLUSTER_EXTERNAL_PORT: 6381
  # The name or address of this machine as clients know it.
  LARDER_CLUSTER_ANNOUNCE_EXTERNAL_HOST: ${LARDER_EXTERNAL_HOST:-127.0.0.1}

services:
  larder-1:
    <<: *node
    environment:
      <<: *environment
      LARDER_CLUSTER_ANNOUNCE_EXTERNAL_PORT: 7001
    ports: ["${LARDER_EXTERNAL_BIND:-127.0.0.1}:7001:6381"]

  larder-2:
    <<: *node
    environment:
      <<: *environment
      LARDER_CLUSTER_ANNOUNCE_EXTERNAL_PORT: 7002
    ports: ["${LARDER_EXTERNAL_BIND:-127.0.0.1}:7002:6381"]

  larder-3:
    <<: *node
    environment:
      <<: *environment
      LARDER_CLUSTER_ANNOUNCE_EXTERNAL_PORT: 7003
    ports: ["${LARDER_EXTERNAL_BIND:-127.0.0.1}:7003:6381"]
