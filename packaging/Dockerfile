# Image of a Caskade node, with caskctl and casktop. From the folder of the repository:
#
#   docker build --tag caskade:0.6.0 --file packaging/Dockerfile .
#
# packaging/compose.yaml and packaging/kubernetes.yaml start clusters of it.
FROM rust:1.100-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --locked --release && mkdir /programs \
    && cp target/release/caskd target/release/caskctl target/release/casktop /programs/

FROM debian:bookworm-slim
# caskctl checks the certificates of object stores against these authorities. The newest list is the right one.
# hadolint ignore=DL3008
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates && rm -rf /var/lib/apt/lists/*
COPY --from=build /programs/ /usr/bin/
RUN useradd --uid 10001 --user-group --no-create-home --home-dir /var/lib/caskade caskade \
    && install --directory --owner caskade --group caskade --mode 0700 /var/lib/caskade
USER 10001:10001
VOLUME /var/lib/caskade
# Clients, nodes, HTTP. Other nodes and clients use the address at which they see the container, unless CASKADE_ADVERTISE
# and CASKADE_ADVERTISE_CLIENTS name another one (docs/deploy.md#addresses).
EXPOSE 7900 7901 7908
ENV CASKADE_DATA_DIR=/var/lib/caskade \
    CASKADE_LISTEN=0.0.0.0:7900 \
    CASKADE_PEER_LISTEN=0.0.0.0:7901 \
    CASKADE_HTTP_LISTEN=0.0.0.0:7908
# Whether this node answers, not whether the cluster is healthy: managers restart unhealthy containers, and one dead node must
# not restart the others. With TLS the HTTP port takes only TLS: replace the check then.
HEALTHCHECK --interval=10s --timeout=5s --start-period=1m \
    CMD ["bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/7908 && printf 'GET /livez HTTP/1.0\\r\\n\\r\\n' >&3 && read -r _ code _ <&3 && [ \"$code\" = 200 ]"]
# caskd hands its partitions over before it stops: give it time (docker stop --time 300).
STOPSIGNAL SIGTERM
ENTRYPOINT ["caskd"]
