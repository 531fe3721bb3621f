# The image: one static binary with its bill of materials, run as a user without a name.
#
# Two ways to it, with one result. From the sources, with the Rust image to build in (the repository is the context):
#     docker build -f docker/Dockerfile --build-arg BUILD_COMMIT=$(git describe --always --dirty --tags) -t larder .
# From a binary that was built on this machine, with no image pulled (`docker/build` does both steps):
#     docker build -f docker/Dockerfile --target local -t larder FOLDER      (FOLDER is `target/image`)
#
# There is no shell, no name service library and no certificate in it: the binary resolves names itself and answers the
# health check itself. The stages that need no other image come first, as Docker without BuildKit builds in file order.

# What both ways share: how the container behaves.
FROM scratch AS shape
ARG VERSION=unknown
LABEL org.opencontainers.image.title="larder" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.description="A sharded cache server that speaks the Redis protocol" \
      org.opencontainers.image.licenses="Apache-2.0"
# Any number will do; this one is the usual one for nobody in particular.
USER 65532:65532
# Inside a container "all addresses" are those of its networks; what is reachable from elsewhere is what is published.
# Protected mode would serve clients in this very container alone; give a password (LARDER_REQUIREPASS) where the
# container's networks are not yours alone.
ENV LARDER_BIND="* -::*" \
    LARDER_METRICS_BIND="* -::*" \
    LARDER_PROTECTED_MODE=no
# Clients, metrics and probes, other nodes. Gateway and external ports are off unless they are set.
EXPOSE 6379 9121 16379
# SIGTERM drains the node or, with `dir`, saves a snapshot: allow `cluster-drain-timeout` and `shutdown-timeout` together
# (30 s and 10 s) before the container is killed. Docker's own default is 10 s.
STOPSIGNAL SIGTERM
# A new node becomes healthy when it has received its share of the keys. Failures before that do not count for 30 minutes,
# or Swarm would replace the node.
HEALTHCHECK --interval=5s --timeout=3s --start-period=30m --retries=3 CMD ["/larder", "healthcheck"]
ENTRYPOINT ["/larder"]

# /data is for `dir`, where a node may keep its id and its keys over restarts: mount a volume there and set LARDER_DIR=/data.
FROM shape AS local
COPY --chown=65532:65532 data /data
COPY larder sbom.cdx.json /

# Newest Rust that Cargo.toml's rust-version allows is fine; this one is known to work.
FROM rust:1.91-bookworm AS build
WORKDIR /source
# The context has no repository to ask; `larder --version` shows it.
ARG BUILD_COMMIT
COPY . .
RUN docker/build --profile dist --binary --into /out && mkdir -p /out/data

FROM shape
COPY --chown=65532:65532 --from=build /out/data /data
COPY --from=build /out/larder /out/sbom.cdx.json /
