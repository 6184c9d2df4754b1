# The benchmarks of `make bench NAME=…`. The Makefile includes this file.
BENCHMARKS := $(shell sed -n 's/^bench-\([a-z]*\):.*/\1/p' benches/benchmarks.mk)
.PHONY: $(BENCHMARKS:%=bench-%)

bench-list: ## show this list
	@$(call describe,benches/benchmarks.mk) | sed 's/^bench-//'

bench-basic: setup ## measure throughput, latency and simulator speed; the default
	@scripts/bench/basic

bench-alarms: ## count the correct programs that the testbed passes, and their planted bugs that it finds
	@scripts/bench/alarms $(ARGS)

bench-api: setup ## compare the HTTP and gRPC APIs with etcd's, and measure the cost of 10,000 watches
	@scripts/bench/api
	@scripts/bench/api watches

bench-backup: setup ## back up, destroy and restore a cluster: SIZE_MB=10000 NODES=1
	@scripts/bench/backup

bench-bugs: ## measure the share of real bugs that campaigns on programs find, beside release 0.1.5: ARGS="--set distributed --half held-out"
	@scripts/bench/bugs $(ARGS)

bench-build: setup ## measure cold installations, the demo and the tests beside release 0.1.5, in about an hour: STEPS="demo test"
	@scripts/bench/build

bench-cluster: setup ## measure a real cluster with a dead follower, a million keys, a long log and no load
	@scripts/bench/cluster
	@scripts/bench/cluster long

bench-coordination: setup ## measure transactions, leases and prefix watches beside etcd, and plain requests beside BASELINE
	@scripts/bench/coordination

bench-edit: ## measure the time from an edit of Raft to a scheduler's verdict, beside the last release
	@scripts/bench/edit

bench-etcd: setup ## compare eraft and eraft-etcd with etcd under the same load
	@scripts/bench/etcd
	@scripts/bench/etcd server

bench-failover: setup ## compare the longest put with etcd's when the leader is killed
	@scripts/bench/etcd failover

bench-porcupine: ## measure the checker; PORCUPINE_TIMINGS=/path/to/timings.jsonl adds a comparison with Porcupine
	@cargo bench -p eraft-checker --bench porcupine

bench-programs: ## compare the speed of campaigns on five real servers with that of release 0.1.4
	@scripts/bench/programs

bench-realism: setup ## compare failover times and fsyncs per put in the simulator with those of real processes
	@cargo build -q --release -p eraft && cargo sim --version
	@scripts/bench/realism target/release/eraft target/sim/sim/eraft-sim

bench-scale: setup ## measure how throughput grows with up to 4 real and 32 simulated groups of a fixed capacity
	@scripts/bench/shards groups simulated

bench-search: ## compare guided and random search on the hard bugs that it was not tuned on
	@scripts/bench/search

bench-shards: setup ## time the migration of 100 MB of shards, and of one large shard
	@scripts/bench/shards

bench-storage: setup ## measure the storage engine and its views beside another build: BASELINE=DIRECTORY
	@cargo build -q --release -p eraft -p eraft-etcd
	@scripts/bench/storage $(BASELINE)

bench-testbed: ## compare the testbed's speed with a bare event loop, madsim and turmoil
	@scripts/bench/testbed

bench-transactions: ## compare the checker of transactions with the crate adya
	@cargo run -q --release --locked --manifest-path checker/comparison/Cargo.toml --target-dir target/comparison
