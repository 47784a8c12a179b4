# syntax=docker/dockerfile:1
# One binary on a base without a shell, run by a user without rights. From the root of the repository:
#
#   docker build -f deploy/Dockerfile -t callboard .
#   docker run -p 127.0.0.1:3500:3500 -v callboard:/var/lib/callboard callboard
#   docker build -f deploy/Dockerfile -t callboard-demo --target demo .     the same, and an actor app to try it with
#
# For production, add `--build-arg PGO=1`. The build then takes 90 minutes more on two cores, and the node is faster:
# see `callboard help performance`.
#
# The first build compiles RocksDB, 3 minutes on two cores; later ones take it from BuildKit's cache.
#
# `make test-image` runs these steps with Buildah, on stand-ins for the two base images. Docker has never built this file.
FROM rust:1.100-bookworm AS build
RUN apt-get update && apt-get install --yes --no-install-recommends libclang-dev python3
WORKDIR /source
COPY . .
ENV CALLBOARD_CACHE=/cache CARGO_TARGET_DIR=/cache/target
# A profile of Cargo: dist, release or dev.
ARG PROFILE=dist
ARG PGO=
# Cargo compares the times of files. Without `touch`, it could take our crates from the cached build of another checkout.
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/cache,sharing=locked \
    find . -type f -exec touch {} + \
    && .ci/rocksdb \
    && .ci/notices /built/doc \
    && cargo build --locked --profile "$PROFILE" -p callboard -p callboard-bench -p callboard-tests --bin callboard --bin callboard-bench --bin callboard-demo \
    && if [ "$PROFILE" = dev ]; then out=/cache/target/debug; else out=/cache/target/$PROFILE; fi \
    && install -D --strip --target-directory=/built/bin "$out/callboard" "$out/callboard-bench" "$out/callboard-demo" \
    && if [ -n "$PGO" ]; then .ci/pgo && install /cache/target/shipped/callboard /built/bin/; fi \
    && mkdir /built/data

FROM gcr.io/distroless/cc-debian13 AS node
COPY --from=build /built/bin/callboard /built/bin/callboard-bench /usr/local/bin/
COPY --from=build /built/doc /usr/share/doc/callboard
# A new volume takes over the owner of the folder that it covers.
COPY --from=build --chown=65532:65532 /built/data /var/lib/callboard
USER 65532:65532
ENV CALLBOARD_DATA_DIR=/var/lib/callboard
VOLUME /var/lib/callboard
# HTTP API, gRPC API, metrics; and other nodes, over TCP and UDP.
EXPOSE 3500 50001 9090 50002 50002/udp
ENTRYPOINT ["callboard"]
CMD ["run", "--dapr-listen-addresses=0.0.0.0"]

FROM node AS demo
COPY --from=build /built/bin/callboard-demo /usr/local/bin/

# What is built when no target is named.
FROM node
