# eraft-testbed, a directory with a test file, and the programs that it runs. Build from the repository root:
#   docker build -f deploy/fuzz/test-file.Dockerfile -t eraft-testbed --build-context test=DIRECTORY --build-arg PACKAGES=python3 .
# BASE may be your own image, if it is based on Debian 13 or later. The binary needs the glibc of the release that it is built on, so
# add --build-arg DEBIAN=bookworm for an image that is based on Debian 12 or Ubuntu 24.04.
ARG DEBIAN=trixie
ARG BASE=debian:$DEBIAN-slim

FROM rust:1.100-$DEBIAN AS build
WORKDIR /eraft
COPY . .
RUN cargo install --locked --path sim/testbed --features programs --root /installed

FROM $BASE
ARG PACKAGES=
# tini forwards signals, and reaps the processes of cancelled runs.
RUN apt-get update && apt-get install -y --no-install-recommends tini $PACKAGES && rm -rf /var/lib/apt/lists/*
COPY --from=build /installed/bin/eraft-testbed /usr/local/bin/eraft-testbed
COPY --from=test . /test
WORKDIR /test
ENTRYPOINT ["tini", "--", "eraft-testbed"]
