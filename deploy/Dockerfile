# The eraft server and CLI. Build from the repository root: docker build -f deploy/Dockerfile -t eraft .
# With --target scaler -t eraft-scaler, it builds the image of the autoscaler.
FROM rust:1.100-trixie AS build
RUN apt-get update && apt-get install -y --no-install-recommends cmake && rm -rf /var/lib/apt/lists/*
WORKDIR /eraft
COPY . .
RUN . scripts/lib/optimized && cargo build --release "$FULL_SPEED" --locked -p eraft && strip --strip-debug target/release/eraft && mkdir /data

FROM rust:1.100-trixie AS kubectl
# kubectl must be within one minor version of the Kubernetes API server.
ARG KUBECTL_VERSION=v1.34.3
RUN url=https://dl.k8s.io/release/$KUBECTL_VERSION/bin/linux/$(dpkg --print-architecture)/kubectl \
  && curl -fsSLo /kubectl "$url" && echo "$(curl -fsSL "$url.sha256")  /kubectl" | sha256sum --check && chmod 755 /kubectl

# The autoscaler's start and stop commands need a shell and kubectl.
FROM debian:trixie-slim AS scaler
COPY --from=kubectl /kubectl /usr/bin/kubectl
COPY --from=build /eraft/target/release/eraft /eraft/deploy/kubernetes/scale-group.sh /usr/bin/
USER 65532:65532
ENTRYPOINT ["eraft"]

# The base image has the C and C++ runtime libraries and CA certificates, but no shell. It runs as user 65532.
FROM gcr.io/distroless/cc-debian13:nonroot
COPY --from=build /eraft/target/release/eraft /usr/bin/eraft
# A new volume mounted at /data inherits this owner.
COPY --from=build --chown=65532:65532 /data /data
ENV ERAFT_DB=/data
ENTRYPOINT ["eraft"]
