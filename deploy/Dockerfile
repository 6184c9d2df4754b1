# The eraft server and CLI. Build from the repository root: docker build -f deploy/Dockerfile -t eraft .
FROM rust:1-bookworm AS build
RUN apt-get update && apt-get install -y --no-install-recommends cmake && rm -rf /var/lib/apt/lists/*
WORKDIR /eraft
COPY . .
RUN . scripts/optimized && cargo build --release --locked -p eraft && strip --strip-debug target/release/eraft && mkdir /data

# The base image has the C and C++ runtime libraries and CA certificates, but no shell. It runs as user 65532.
FROM gcr.io/distroless/cc-debian12:nonroot
COPY --from=build /eraft/target/release/eraft /usr/bin/eraft
# A new volume mounted at /data inherits this owner.
COPY --from=build --chown=65532:65532 /data /data
ENV ERAFT_DB=/data
ENTRYPOINT ["eraft"]
