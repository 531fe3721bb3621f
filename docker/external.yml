# An example for clients of Redis Cluster outside the Docker network: three nodes on one machine,
# each with a published port.
#
#     export LARDER_REQUIREPASS=... REDISCLI_AUTH=...
#     docker compose -f docker/external.yml up -d
#     redis-cli -c -p 7001 SET greeting hello
#
# The ports are published on loopback. For other machines, set LARDER_EXTERNAL_BIND and LARDER_EXTERNAL_HOST.
#
# A client of cluster-external-port gets the published addresses in CLUSTER SLOTS and in MOVED. Each
# node must announce its own published port, so each is a service of its own.

x-node: &node
  image: ${LARDER_IMAGE:-larder}
  entrypoint: [compose-node.sh]
  volumes: ["external-secret:/secret"]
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
  # The only database that cluster clients see, and they call it 0. It is fixed when the cluster forms.
  LARDER_CLUSTER_SPREAD_DATABASE: ${LARDER_CLUSTER_SPREAD_DATABASE:-0}
  LARDER_CLUSTER_SECRET_FILE: /secret/cluster
  LARDER_DIR: /data
  # The password must not be empty, because the ports can be published beyond loopback.
  LARDER_REQUIREPASS: ${LARDER_REQUIREPASS:?set it to a password for clients}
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

volumes:
  external-secret: {}
