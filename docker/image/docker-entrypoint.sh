#!/bin/sh
# The entry point of the image. It has the name of Redis's, because compose files call it.
#
#     --port 6380, FILE.conf, FILE.toml    start the server, as after `redis-server`
#     status, cluster wait, ...            run that subcommand of `larder`
#     anything else                        is a program to run
set -e

case ${1:-} in
    '') set -- redis-server ;;
    -* | *.conf | *.toml) set -- redis-server "$@" ;;
    # A wrong variable must not hide a subcommand.
    *) if env -i /larder help "$1" >/dev/null 2>&1; then exec larder "$@"; fi ;;
esac

case ${1##*/} in
    redis-server | valkey-server | larder) ;;
    *) exec "$@" ;;
esac

# Root without the capabilities to change its user, as after `cap_drop: [ALL]`, stays root.
if [ "$(id -u)" = 0 ] && su redis -c true 2>/dev/null; then
    # A file that is mounted read-only keeps its owner. The server reports it if it cannot use the directory.
    # The working directory is not used, because it may be any folder of the host.
    find /data ! -user redis -exec chown -h redis {} + 2>/dev/null || true
    # shellcheck disable=SC2016
    exec su -p redis -c 'exec "$0" "$@"' -- "$@"
fi
exec "$@"
