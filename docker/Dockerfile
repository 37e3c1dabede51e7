# syntax=docker/dockerfile:1

# walpost in a small image: the binary, the C library and CA certificates; no shell, not root.
#
#   docker build -f docker/Dockerfile -t walpost .        from the project's root
#   docker run -v ./outbox.json:/etc/walpost/connector.json:ro \
#              -e CONNECT_BOOTSTRAP_SERVERS=kafka:9092 -p 8083:8083 walpost
#
# With `--target connect`, a replacement for debezium/connect; see docs/connect-image.md.

# The builder's C library must not be newer than that of either final image, and the connect image is Debian 12.
FROM docker.io/library/rust:1.100-bookworm AS build
# librdkafka is built by CMake; OpenSSL, curl and zstd are built from source and linked in.
RUN apt-get update \
    && apt-get install -y --no-install-recommends cmake \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
# What .dockerignore lets through: sources, and the tests and benches that Cargo.toml declares.
COPY . .
# For `walpost --version`; the build context has no .git.
ARG WALPOST_COMMIT
# The Cargo profile: `release` builds quickly, and `dist` is for published images.
ARG PROFILE=release
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    cargo build --profile "$PROFILE" --locked --bin walpost \
    && cp "target/$PROFILE/walpost" /walpost
# An offsets file needs a directory that the final image's user may write to.
RUN mkdir /offsets

# Debian with bash, curl and CA certificates, for the health checks and scripts of existing deployments.
FROM docker.io/library/buildpack-deps:bookworm-curl AS connect
LABEL org.opencontainers.image.title="walpost-connect" \
      org.opencontainers.image.description="walpost as a replacement for Debezium's Kafka Connect image" \
      org.opencontainers.image.licenses="Apache-2.0"
COPY --from=build /walpost /usr/local/libexec/walpost
COPY --chmod=755 docker/connect-walpost.sh /usr/local/bin/walpost
COPY --chmod=755 docker/connect-entrypoint.sh /docker-entrypoint.sh
# The user and the home directory of Debezium's image, so that mounted files stay readable.
COPY --from=build --chown=1001:1001 /offsets /kafka
USER 1001:1001
ENV HOME=/kafka
WORKDIR /kafka
EXPOSE 8083
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=90s --retries=3 \
    CMD ["/docker-entrypoint.sh", "healthcheck"]
ENTRYPOINT ["/docker-entrypoint.sh"]
CMD ["start"]

# The default image, which must stay the last stage: glibc and libgcc, CA certificates, time zones, and no shell.
FROM gcr.io/distroless/cc-debian13:nonroot
LABEL org.opencontainers.image.title="walpost" \
      org.opencontainers.image.description="Outbox rows and change events from Postgres to Kafka" \
      org.opencontainers.image.licenses="Apache-2.0"
COPY --from=build /walpost /usr/local/bin/walpost
COPY --from=build --chown=65532:65532 /offsets /var/lib/walpost
# By number, so that Kubernetes can see that it is not root (runAsNonRoot).
USER 65532:65532
# Outside a container the default is loopback; probes and scrapers come from outside this one.
ENV CONNECT_LISTENERS=http://:8083
EXPOSE 8083
# Needed only if offset.storage.file.filename points here; an offsets topic needs no volume.
VOLUME /var/lib/walpost
STOPSIGNAL SIGTERM
# The image has no shell or curl, so the binary queries the health endpoint.
HEALTHCHECK --interval=10s --timeout=5s --start-period=90s --retries=3 \
    CMD ["/usr/local/bin/walpost", "probe", "http://127.0.0.1:8083/health"]
ENTRYPOINT ["/usr/local/bin/walpost"]
CMD ["run", "/etc/walpost/connector.json"]
