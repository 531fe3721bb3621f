# A cluster of caches that scales by one number, for Docker Compose 2 and docker-compose 1.29:
#
#     docker/build                                        the image, where none can be pulled (else: built from sources)
#     docker compose -f docker/compose.yml up -d          three nodes, and HAProxy before them at 127.0.0.1:6380
#     docker compose -f docker/compose.yml up -d --scale larder=8
#     docker/upgrade                                      after a new image or a changed variable: `up -d` would stop
#                                                         all nodes together, and lose all keys
#
# All nodes are alike: they find each other by the service's name, share the slots out, and give them back when they are
# stopped. Set the variables below in the environment or in a file `.env` beside this one. Every other parameter of
# config/README.md works as a variable in `x-environment`, too. The guide is docs/guides/compose.md.
#
# `docker compose --profile monitoring ... up` starts Prometheus (http://localhost:9090) and Grafana
# (http://localhost:3000) beside it; what they show is in the folders prometheus and grafana.

x-node: &node
  image: ${LARDER_IMAGE:-larder}
  # The image's entry point is for replacing Redis's image, and starts as root.
  entrypoint: [/larder]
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
  # So many nodes found the cluster, once; further ones join it. At most as many as are started first, or none is
  # founded; above half of them, so that a network that is cut in two founds one cluster and not two.
  LARDER_CLUSTER_BOOTSTRAP_EXPECT: ${LARDER_CLUSTER_BOOTSTRAP_EXPECT:-3}
  # Only nodes with this secret can join. It has no default, because everyone would know that.
  LARDER_CLUSTER_SECRET: ${LARDER_CLUSTER_SECRET:?set it to the output of openssl rand -hex 32}
  # Password for clients. An empty value serves every client that reaches the network.
  LARDER_REQUIREPASS: ${LARDER_REQUIREPASS?set it to a password for clients}
  # Milliseconds after which a silent node counts as failed. Raise it on a machine that pauses, such as a busy laptop.
  LARDER_CLUSTER_NODE_TIMEOUT: ${LARDER_CLUSTER_NODE_TIMEOUT:-700}
  # For clients that know no clusters: any node serves every key there.
  LARDER_GATEWAY_PORT: 6380
  # Seconds without progress after which a stopping node gives up passing its keys to the others.
  LARDER_CLUSTER_DRAIN_TIMEOUT: 30
  LARDER_SHUTDOWN_TIMEOUT: 10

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
    command: [haproxy, -W, -db, -f, /usr/local/etc/haproxy/haproxy.cfg]
    depends_on: [larder]
    environment:
      # About a third of LARDER_CLUSTER_NODE_TIMEOUT.
      HAPROXY_CHECK_TIMEOUT: ${HAPROXY_CHECK_TIMEOUT:-250ms}
    volumes: ["./haproxy:/usr/local/etc/haproxy:ro"]
    ports: ["${GATEWAY_ADDRESS:-127.0.0.1:6380}:6380"]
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
  prometheus: {}
  grafana: {}
