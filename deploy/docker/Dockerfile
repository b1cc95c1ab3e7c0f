# syntax=docker/dockerfile:1
# docker build -f deploy/docker/Dockerfile -t quorate .
# docker buildx build --platform linux/amd64,linux/arm64 -f deploy/docker/Dockerfile -t REGISTRY/quorate:0.6.0 --push .
FROM --platform=$BUILDPLATFORM docker.io/library/rust:1.100-bookworm AS build
ARG TARGETARCH
# The build context lacks the history: --build-arg QUORATE_COMMIT=$(git rev-parse --short=10 HEAD) names the commit for --version.
ARG QUORATE_COMMIT
WORKDIR /src
COPY . .
# The build runs on this machine's processor, also for another one: emulation would take hours.
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target,sharing=locked <<END
set -eu
case "$TARGETARCH" in
    amd64) cpu=x86_64 package=x86-64 ;;
    arm64) cpu=aarch64 package=aarch64 ;;
    *) echo "There is no build for $TARGETARCH, only for amd64 and arm64." >&2; exit 1 ;;
esac
if ! command -v "$cpu-linux-gnu-g++"; then
    apt-get update
    apt-get install -y --no-install-recommends "g++-$package-linux-gnu"
fi
rustup target add "$cpu-unknown-linux-gnu"
export CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER=x86_64-linux-gnu-gcc
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
cargo build --profile dist --locked -p quorate --target "$cpu-unknown-linux-gnu"
"$cpu-linux-gnu-strip" -o /quorate "target/$cpu-unknown-linux-gnu/dist/quorate"
END

FROM docker.io/library/debian:bookworm-slim
# A user ID that the platform assigns, as OpenShift does, is in the group 0.
RUN groupadd --system --gid 999 quorate && useradd --system --uid 999 --gid quorate --home-dir /data quorate \
 && install -d -o quorate -g 0 -m 775 /data
# The chart of commit 582cc95 asks Kubernetes with curl, and users may update the image before the chart.
# Backups in S3 need the public CAs. `quorate cli` needs redis-cli, and so do the health checks that people write for images of Redis.
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates curl redis-tools && rm -rf /var/lib/apt/lists/*
COPY --from=build /quorate /usr/local/bin/quorate
# Existing scripts and Helm charts start Redis' programs by these names.
RUN cd /usr/local/bin && for name in redis-server redis-sentinel redis-check-rdb redis-check-aof; do ln -s quorate "$name"; done
COPY deploy/docker/entrypoint.sh /usr/local/bin/entrypoint.sh
VOLUME /data
WORKDIR /data
# Kubernetes can verify runAsNonRoot only for a number.
USER 999
EXPOSE 6379 6380 16379 16380 26379 7379 7400 9121
STOPSIGNAL SIGTERM
# Tests this process alone: a fault of another node must not restart it. A host's directory of `quorate init` names its own address.
HEALTHCHECK --interval=5s --timeout=3s --start-period=30s CMD ["sh", "-c", "[ -z $PORT ] && [ -f quorate.conf ] && own=quorate.conf; exec quorate status --live --quiet ${own:-127.0.0.1:${PORT:-6379}}"]
ENTRYPOINT ["entrypoint.sh"]
CMD ["redis-server", "--protected-mode", "no"]
