# A cluster of three nodes behind one address. The guide is docs/guides/compose.md.
#
#     docker compose -f docker/compose.yml up -d
#
# Clients connect to 127.0.0.1:6380. docs/guides/clients.md says which database to name in the URL.
# The live page is at http://127.0.0.1:9380/.
# `--profile monitoring` before `up` adds Prometheus at port 9090 and Grafana at port 3000.
#
# There is no password by default, so all ports are on loopback. To serve other machines, add
# public.yml. Both files also work with docker-compose 1.29.

x-node: &node
  image: ${LARDER_IMAGE:-larder}
  # Compose builds a missing image, and does not look for it in a registry first.
  pull_policy: never
  entrypoint: [compose-node.sh]
  # Each node also has a volume of its own at /data, which the image declares.
  volumes: ["secret:/secret"]
  user: "999:999"
  # Docker sees no progress, so this allows for an RDB file of 64 GB. A node exits as soon as it is done.
  stop_grace_period: 2h
  # A node takes three quarters of its memory for data, and a thread for each processor.
  mem_limit: ${LARDER_MEMORY:-512m}
  # 0 for no limit. A node that has used up its quota pauses, and so do the writes that it replicates.
  cpus: ${LARDER_CPUS:-0}
  # The image has its own health check: a node is healthy when it has its share of the keys, and serves.
  # Docker restarts a crashed node after 100 ms, and waits longer only if it keeps crashing.
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  networks: [larder]

x-environment: &environment
  # The service's name stands for the addresses of all its containers.
  LARDER_CLUSTER_SEEDS: larder
  # A new cluster forms when this many nodes have met. Keep it above half of the nodes that you
  # start first, so that they cannot form two clusters.
  LARDER_CLUSTER_BOOTSTRAP_EXPECT: ${LARDER_CLUSTER_BOOTSTRAP_EXPECT:-3}
  # The one database that is spread over all nodes. Each other one behaves like one Redis, so with 15 an
  # application can keep its URLs. It is fixed when the cluster forms: nodes with another value do not start.
  LARDER_CLUSTER_SPREAD_DATABASE: ${LARDER_CLUSTER_SPREAD_DATABASE:-0}
  # Only nodes with this secret can join. The first node that starts generates it.
  LARDER_CLUSTER_SECRET_FILE: /secret/cluster
  # Password for clients. An empty value serves every client that reaches the network.
  LARDER_REQUIREPASS: ${LARDER_REQUIREPASS:-}
  # For commands that `docker exec` runs.
  REDISCLI_AUTH: ${LARDER_REQUIREPASS:-}
  # A node keeps its identity here, and saves its keys here when it stops.
  LARDER_DIR: /data
  # A stopping node gives its keys to the others, unless they all stop within these seconds.
  LARDER_CLUSTER_DRAIN_AFTER: 3
  # Milliseconds after which a silent node counts as failed. Raise it on a machine that pauses, such as a busy laptop.
  LARDER_CLUSTER_NODE_TIMEOUT: ${LARDER_CLUSTER_NODE_TIMEOUT:-700}
  # For clients that know no clusters: any node serves every key there.
  LARDER_GATEWAY_PORT: 6380

services:
  larder:
    <<: *node
    build:
      context: ..
      dockerfile: docker/Dockerfile
    # The number of nodes unless `--scale larder=N` says otherwise.
    scale: 3
    environment: *environment

  # The one stable address for clients on the host. Only one container can publish a port, and the nodes above come and go.
  haproxy:
    image: ${HAPROXY_IMAGE:-haproxy:2.6}
    command: [haproxy, -W, -db, -f, /usr/local/etc/haproxy]
    depends_on: [larder]
    environment:
      # About a third of LARDER_CLUSTER_NODE_TIMEOUT.
      HAPROXY_CHECK_TIMEOUT: ${HAPROXY_CHECK_TIMEOUT:-250ms}
    volumes: ["./haproxy:/usr/local/etc/haproxy:ro"]
    ports: ["127.0.0.1:6380:6380", "127.0.0.1:9380:9380"]
    # The image's own signal would wait for all clients to leave.
    stop_signal: SIGTERM
    restart: unless-stopped
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    networks: [larder]

  prometheus:
    image: prom/prometheus:v2.53.4
    profiles: [monitoring]
    command: ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus"]
    volumes:
      - ./prometheus:/etc/prometheus:ro
      - prometheus:/prometheus
    ports: ["127.0.0.1:9090:9090"]
    restart: unless-stopped
    networks: [larder]

  grafana:
    image: grafana/grafana:11.6.0
    profiles: [monitoring]
    # Grafana asks for a new password at the first login of admin.
    volumes:
      - ./grafana/provisioning:/etc/grafana/provisioning:ro
      - ./grafana/dashboards:/var/lib/grafana/dashboards:ro
      - grafana:/var/lib/grafana
    ports: ["127.0.0.1:3000:3000"]
    restart: unless-stopped
    networks: [larder]

networks:
  larder: {}

volumes:
  secret: {}
  prometheus: {}
  grafana: {}
