# Builds the image from source. `cargo xtask dist` builds an equivalent one without a container daemon.
#
#   docker build --file deploy/Dockerfile --tag registry.example.com/hanse:0.1.0 .

FROM docker.io/library/rust:1.95-bookworm AS build
# With micromamba, xtask installs the same helm and OpenTofu as for a release, and finds their licences.
COPY --from=docker.io/mambaorg/micromamba:2.9.0 /bin/micromamba /usr/local/bin/
WORKDIR /src
COPY . .
RUN cargo xtask dist --image-files

FROM docker.io/library/debian:bookworm-slim
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates curl git openssh-client tzdata \
    && rm -r /var/lib/apt/lists/*
RUN groupadd --gid 65532 nonroot && useradd --uid 65532 --gid 65532 --home-dir /tmp --shell /usr/sbin/nologin nonroot
ARG FILES=/src/target/image-files
COPY --from=build $FILES/hanse $FILES/helm $FILES/tofu /usr/local/bin/
COPY --from=build $FILES/LICENSE $FILES/THIRD-PARTY-LICENSES-IMAGE.txt /usr/share/doc/hanse/
USER 65532:65532
ENTRYPOINT ["/usr/local/bin/hanse"]
