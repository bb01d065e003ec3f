# Builds the image from source. `cargo xtask dist` builds an equivalent one without a container daemon.
#
#   docker build --file deploy/Dockerfile --tag registry.example.com/hanse:0.1.0 .

FROM docker.io/library/rust:1.95-bookworm AS build
RUN apt-get update && apt-get install --yes --no-install-recommends npm
WORKDIR /src
COPY . .
RUN cargo xtask dist && strip --strip-debug target/dist/hanse

FROM gcr.io/distroless/cc-debian12:nonroot
COPY --from=build /src/target/dist/hanse /usr/local/bin/hanse
USER 65532:65532
ENTRYPOINT ["/usr/local/bin/hanse"]
