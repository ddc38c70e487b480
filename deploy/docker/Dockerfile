# Image of every role: docker build -f deploy/docker/Dockerfile -t hearth:0.1.0 .
# Not built by this repository's checks, which have no container engine.

FROM rust:1.95-slim-bookworm AS build
WORKDIR /src
COPY . .
# The target directory is a cache and no part of the layer: what is wanted is copied out of it.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    cargo build --locked --profile dist --package hearth --bin hearth \
 && cp target/dist/hearth /usr/local/bin/hearth

# Debian 12, as `hearth runtime install` builds runtime packs from its packages: apt-get, dpkg-deb and tar are in the base image.
FROM debian:12-slim
# --build-arg RUNTIME_TOOLS="npm maven": workers can build packs of Node.js and Java too, which more than doubles the image.
ARG RUNTIME_TOOLS=""
# e2fsprogs: mkfs.ext4 makes the /tmp of sandboxes. nftables: functions reach out. ca-certificates: S3 and OTLP over TLS, PyPI.
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates e2fsprogs nftables $RUNTIME_TOOLS \
 && rm -rf /var/lib/apt/lists/*
COPY --from=build /usr/local/bin/hearth /usr/local/bin/hearth
# Workers need root; the chart runs controllers and gateways as 65532.
ENTRYPOINT ["hearth"]
CMD ["--help"]
