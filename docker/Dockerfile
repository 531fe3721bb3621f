# The image: one static binary, which also answers to the names of Redis's and Valkey's programs, and BusyBox for a shell.
#
# Two ways to it, with one result. From the sources, with the Rust image to build in (the repository is the context):
#     docker build -f docker/Dockerfile --build-arg BUILD_COMMIT=$(git describe --always --dirty --tags) -t larder .
# From a binary that was built on this machine, with no image pulled (`docker/build` does both steps):
#     docker build -f docker/Dockerfile --target local -t larder FOLDER      (FOLDER is `target/image/rootfs`)
#
# It behaves as Redis's image does, so that a compose file needs only another `image:`. `docker/build` collects its files.
# The stages that need no other image come first, as Docker without BuildKit builds in file order.

# Its version is the rust-version of Cargo.toml. A newer one works, too.
ARG RUST_IMAGE=rust:1.100-bookworm

# What both ways share: how the container behaves.
FROM scratch AS common
ARG VERSION=unknown
LABEL org.opencontainers.image.title="larder" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.description="A sharded cache server that speaks the Redis protocol" \
      org.opencontainers.image.licenses="Apache-2.0 AND GPL-2.0-only AND LGPL-2.1-or-later" \
      larder.notice="Contains Debian's BusyBox (GPL-2.0-only). /sbom.cdx.json has its version and the address of its source."
# Inside a container "all addresses" are those of its networks; what is reachable from elsewhere is what is published.
# Protected mode would serve clients in this very container alone; give a password (REDIS_PASSWORD) where the
# container's networks are not yours alone. These variables only change defaults, so a mounted file still decides.
# LARDER_IN_IMAGE makes REDIS_PASSWORD and its like apply under the name `larder`, too.
ENV PATH=/usr/local/bin:/bin \
    LARDER_IN_IMAGE=yes \
    LARDER_DEFAULT_BIND="* -::*" \
    LARDER_DEFAULT_METRICS_BIND="* -::*" \
    LARDER_DEFAULT_PROTECTED_MODE=no
# Clients, metrics and probes, other nodes. Gateway and external ports are off unless they are set, and under Redis's
# name so is the port for metrics.
EXPOSE 6379 9121 16379
# SIGTERM drains the node or, with `dir`, saves a snapshot: allow 45 s and the time to copy or save its keys
# before the container is killed. Docker's own default is 10 s.
STOPSIGNAL SIGTERM
# A service's own check inherits these times, so a failure shows after 90 s, as with Docker's defaults. A cluster node is
# healthy when it has its share of the keys: give it a longer `start_period` where unhealthy containers are replaced.
HEALTHCHECK --interval=5s --start-period=75s --retries=3 CMD ["healthcheck.sh"]
# The entry point starts as root, to take over a volume, and runs the server as user 999.
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["redis-server"]

# WORKDIR follows COPY in both stages, because it would create /data with another mode.
FROM common AS local
# The classic builder also runs this stage in a build from the sources, and then discards it. So it
# must not name a file that the repository lacks.
COPY . /
WORKDIR /data
VOLUME /data

FROM ${RUST_IMAGE} AS outline
WORKDIR /source
COPY . .
RUN docker/outline /outline

FROM ${RUST_IMAGE} AS build
RUN apt-get update && apt-get install -y --no-install-recommends jq
WORKDIR /source
# The dependencies have a layer of their own, which later builds reuse until a Cargo.toml, Cargo.lock or docker/build
# changes. A cache mount would need BuildKit, which docker-compose 1.29 does not use by default.
COPY --from=outline /outline .
RUN docker/build --compile
# The context has no repository to ask; `larder --version` shows it.
ARG BUILD_COMMIT
COPY . .
# Cargo goes by the times of the files. Without `touch`, it would keep the outline's empty crates, which are newer.
RUN find src -type f -exec touch {} + && docker/build --binary --into /out

FROM common
COPY --from=build /out/rootfs /
WORKDIR /data
VOLUME /data
