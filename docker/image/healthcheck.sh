#!/bin/sh
# The health check of the image. It repeats the server's command line with --healthcheck, and so finds a port and a password
# that only a flag or a redis.conf names.
set -e

# The server is the oldest process with one of its names.
server=$(pidof larder redis-server valkey-server | tr ' ' '\n' | sort -n | head -n 1)
[ -n "$server" ] || exit 1
# shellcheck disable=SC2016
xargs -0 sh -c 'exec "$@" --healthcheck' sh <"/proc/$server/cmdline" || exit 1
