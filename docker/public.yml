# Opens the cluster of compose.yml to other machines. Compose refuses this file without a password.
#
#     export LARDER_REQUIREPASS=... GATEWAY_ADDRESS=192.0.2.7:6380
#     docker compose -f docker/compose.yml -f docker/public.yml up -d
#
# 127.0.0.1:6380 stays published, so the address 0.0.0.0 needs another port.

services:
  larder:
    environment:
      LARDER_REQUIREPASS: ${LARDER_REQUIREPASS:?set it to a password for clients}

  haproxy:
    ports: ["${GATEWAY_ADDRESS:?set it to an IP address of this machine and a port}:6380"]
