# The simulator and its scenarios. Build from the repository root: docker build -f deploy/fuzz/Dockerfile -t eraft-sim .
FROM rust:1.100-trixie AS build
WORKDIR /eraft
COPY . .
# The simulation build does not include LevelDB, so it needs no CMake.
RUN cargo sim-release list >/dev/null

FROM debian:trixie-slim
# PID 1 ignores signals that it does not handle, and only some simulator commands handle them. tini forwards them instead.
RUN apt-get update && apt-get install -y --no-install-recommends tini && rm -rf /var/lib/apt/lists/*
COPY --from=build /eraft/target/sim/release/eraft-sim /usr/local/bin/eraft-sim
COPY --from=build /eraft/scenarios /eraft/scenarios
WORKDIR /eraft
ENTRYPOINT ["tini", "--", "eraft-sim"]
