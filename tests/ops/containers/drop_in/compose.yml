# The Redis or Valkey service of ten public projects, each written again with the same structure and Larder's image.
# No service publishes a port here, and all health checks inherit the interval of the image.

services:
  # github.com/mastodon/mastodon, docker-compose.yml: no command, and a folder that Docker creates for root.
  mastodon:
    image: ${LARDER_IMAGE}
    healthcheck: {test: [CMD, redis-cli, ping]}
    volumes: ["./mastodon:/data"]

  # github.com/immich-app/immich, docker/docker-compose.yml: no volume, and a check for the shell.
  immich:
    image: ${LARDER_IMAGE}
    healthcheck: {test: "redis-cli ping || exit 1"}

  # github.com/goauthentik/authentik, docker-compose.yml: only flags.
  authentik:
    image: ${LARDER_IMAGE}
    command: --save 60 1 --loglevel warning
    healthcheck: {test: [CMD-SHELL, "redis-cli ping | grep PONG"], start_period: 20s, retries: 5}
    volumes: ["authentik:/data"]

  # github.com/searxng/searxng-docker, docker-compose.yaml: nothing on disk, and no right to change a file's owner.
  searxng:
    image: ${LARDER_IMAGE}
    command: redis-server --save "" --appendonly "no"
    tmpfs: [/var/lib/redis]
    cap_drop: [ALL]
    cap_add: [SETGID, SETUID, DAC_OVERRIDE]

  # github.com/chatwoot/chatwoot, docker-compose.production.yaml: a shell, and a password that is empty by default.
  chatwoot:
    image: ${LARDER_IMAGE}
    command: [sh, -c, 'redis-server --requirepass "$$REDIS_PASSWORD"']
    environment: {REDIS_PASSWORD: ""}
    volumes: ["chatwoot:/data"]

  # github.com/langgenius/dify, docker/docker-compose.middleware.yaml: the password as a flag and as a variable.
  dify:
    image: ${LARDER_IMAGE}
    command: redis-server --requirepass hush
    environment: {REDISCLI_AUTH: hush}
    healthcheck: {test: [CMD-SHELL, "redis-cli -a hush ping | grep -q PONG"]}
    volumes: ["./dify/data:/data"]

  # github.com/langfuse/langfuse, docker-compose.yml: a check without the password, which passes with NOAUTH.
  langfuse:
    image: ${LARDER_IMAGE}
    command: >
      --requirepass hush
    healthcheck: {test: [CMD, redis-cli, ping], retries: 10}

  # github.com/getsentry/self-hosted, docker-compose.yml: a mounted redis.conf, and few file descriptors.
  sentry:
    image: ${LARDER_IMAGE}
    command: [redis-server, /usr/local/etc/redis/redis.conf]
    healthcheck: {test: "redis-cli ping | grep PONG", start_period: 10s}
    volumes: ["sentry:/data", "./sentry.conf:/usr/local/etc/redis/redis.conf:ro"]
    ulimits: {nofile: {soft: 10032, hard: 10032}}

  # github.com/netbox-community/netbox-docker, docker-compose.yml: Valkey's names, and an append-only file.
  netbox:
    image: ${LARDER_IMAGE}
    command: [sh, -c, "valkey-server --appendonly yes --requirepass $$REDIS_PASSWORD"]
    environment: {REDIS_PASSWORD: hush}
    healthcheck: {test: '[ $$(valkey-cli --pass "$${REDIS_PASSWORD}" ping) = PONG ]', start_period: 5s}
    volumes: ["netbox:/data"]

  # github.com/mailcow/mailcow-dockerized, data/conf/redis/redis-conf.sh: its own entry point writes a file with a user.
  mailcow:
    image: ${LARDER_IMAGE}
    entrypoint: [/bin/sh, /start.sh]
    environment: {REDISPASS: hush}
    volumes: ["mailcow:/data", "./mailcow.sh:/start.sh"]

  # The other services are from no project. This one is locked down, and only a flag names its port.
  unprivileged:
    image: ${LARDER_IMAGE}
    command: valkey-server --port 7000
    environment: {VALKEY_EXTRA_FLAGS: --requirepass hush}
    user: "1000:1000"
    read_only: true
    cap_drop: [ALL]
    volumes: ["unprivileged:/data"]

  # Only a variable of Bitnami's image has the password.
  variable:
    image: ${LARDER_IMAGE}
    environment: {REDIS_PASSWORD: hush}

  # The test lets Redis write this folder first. The file's `bind` must win over the image's variable.
  inherited:
    image: ${LARDER_IMAGE}
    command: [bash, -c, "exec docker-entrypoint.sh /etc/redis.conf"]
    volumes: ["./inherited:/data", "./loopback.conf:/etc/redis.conf:ro"]

volumes: {authentik: {}, chatwoot: {}, sentry: {}, netbox: {}, mailcow: {}, unprivileged: {}}
