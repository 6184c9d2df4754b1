# `make help` lists what there is.
.DEFAULT_GOAL := help
SIM_FLAGS := --config "build.rustflags=['--cfg','madsim']" --target-dir target/sim
# The seeds of the campaigns.
fuzz: FUZZ_SEEDS ?= 0..3000
fuzz-production fuzz-scenarios: FUZZ_SEEDS ?= 0..200
# The drills among the swarm scenarios are part of the tests.
SCENARIOS = $(shell grep -L '^. Drills:' scenarios/dense/*.toml scenarios/swarm/*.toml)
# The simulator's command in `make fuzz`.
SIM ?= cargo sim-release
# The command that simulates the production build, and the seeds of each of its scenarios in `make fuzz`.
PRODUCTION ?= cargo run -q --release -p eraft-sim-production --
PRODUCTION_SEEDS ?= 0..10
# The commit of the release from which `make test-all` upgrades a cluster.
PREVIOUS_RELEASE := 355b9a68
# With huge pages in its allocator, rustc takes less CPU time and more memory. The kernel must clear each of these pages, so the threads
# share one arena, which keeps its freed pages.
demo test test-ci test-all dist: export MALLOC_CONF ?= thp:always,metadata_thp:always,narenas:1,dirty_decay_ms:-1

.PHONY: help help-more setup demo test test-ci test-all drills fuzz fuzz-ci fuzz-short lab lint install-check fmt clippy-real clippy-sim docs deny bench release deb deploy-check mutants torture soak
.PHONY: advisories cross-check manual adapters compatibility fuzz-production fuzz-scenarios programs
.PHONY: crash-states branches coverage mutations dist dist-check etcd-suites etcd-differential clients

# Lists the targets of a file whose descriptions start with a given mark.
describe = sed -nE 's/^([a-z-]+):.* $(2) /\1\t/p' $(1) | expand -t 20

help:
	@$(call describe,Makefile,##)

help-more: ## list the specialized checks
	@$(call describe,Makefile,###)

setup: ## install the build dependencies, or list the missing ones
	@scripts/setup

demo: $(if $(BIN),,setup) ## find a bug in simulation, then fail over a real cluster; BIN=DIRECTORY uses installed programs
	@scripts/demo $(if $(BIN),"$(BIN)")

# Empty if PART selects another part.
WITH_SIMULATOR := $(filter simulator,$(or $(PART),simulator))

test: setup ## run the quick tests, or incrementally those of PART=store, simulator, testbed, checker or etcd
	@scripts/test/timed "tests, quick" scripts/test/cargo-tests quick
ifneq ($(WITH_SIMULATOR),)
	@scripts/test/timed "tests, madsim" scripts/test/cargo-tests units
endif

drills: setup ## run the directed simulation tests, or those of one module: make drills ONLY=replica
	@scripts/test/cargo-tests sim drills::$(ONLY)

# The campaigns of the tests use the binaries that the tests have built.
WITH_TEST_BUILDS := --no-print-directory SIM=target/sim/sim/eraft-sim PRODUCTION=target/debug/eraft-sim-production

test-ci: test ## the first tier: `make test`, real processes, the simulator's tests, the regression corpus and a short campaign
	@AHEAD=$(WITH_SIMULATOR) scripts/test/timed "tests, long" scripts/test/cargo-tests long
ifneq ($(WITH_SIMULATOR),)
	@scripts/test/timed "tests, simulator" scripts/test/cargo-tests sim
	@scripts/test/timed "corpus, campaign" $(MAKE) $(WITH_TEST_BUILDS) fuzz-ci
endif
# These cases need the programs of three parts.
ifeq ($(PART),)
	@scripts/test/timed "clients" tests/clients/run target/debug --seeds 3..4 --case writes --case lock-kept
endif
	@scripts/test/timed "remaining targets" scripts/test/cargo-tests rest

ifneq ($(and $(PART),$(filter test-all,$(MAKECMDGOALS))),)
$(error `make test-all` needs the builds of all parts; omit PART, or use `make test-ci PART=$(PART)`)
endif
test-all: test-ci ## both tiers: adds the slowest tests, more campaigns, the mutants, and the installation and deployment checks
	@scripts/test/timed "documentation" scripts/test/cargo-tests docs
	@scripts/test/timed "previous release" scripts/release/build-release $(PREVIOUS_RELEASE)
	@ERAFT_RELEASED_PREVIOUS=$$PWD/target/released/$(PREVIOUS_RELEASE)/eraft scripts/test/timed "tests, nightly" scripts/test/cargo-tests nightly
	@scripts/test/timed "campaigns, mutants" $(MAKE) $(WITH_TEST_BUILDS) fuzz-short
	@scripts/test/timed "no mutants" scripts/test/no-mutants
	@scripts/test/timed "testbed tutorials" scripts/test/tutorial-check
	@scripts/test/timed "protocol tutorial" scripts/test/protocol-tutorial
	@SEEDS=30 scripts/test/timed "redb, power losses" scripts/compatibility redb
	@PATH=$$PWD/target/debug:$$PATH scripts/test/timed "eraft as a program" testbed-programs fuzz examples/programs/eraft/cluster.toml --seeds 0..6
	@scripts/test/timed "clients, all cases" tests/clients/run target/debug --seeds 0..8
	@scripts/test/timed "install, quick" scripts/test/install-check quick
	@scripts/test/timed "deployment" scripts/deploy/check

install-check: setup ### test every way to install or depend on the packages, outside the checkout
	@scripts/test/install-check

fuzz-ci:
	$(SIM) corpus run
	$(SIM) fuzz --seeds 0..400 --check-determinism 10

# The layers run alone here, because only then do they fail if a fault or an oracle is never exercised.
fuzz-short:
	$(SIM) core --seconds 5
	$(SIM) core --machine shard --seconds 5
	$(SIM) fuzz scenarios/dense/*.toml --seeds 0..100 --check-determinism 10
	$(SIM) fuzz scenarios/swarm/combined.toml --seeds 0..200 --check-determinism 10
	$(SIM) fuzz scenarios/swarm/kv.toml scenarios/swarm/ctrler.toml scenarios/swarm/shard_combined.toml --seeds 0..50 --check-determinism 10
	$(SIM) run scenarios/swarm/shard_gateway.toml --seed 5000
	$(SIM) mutants --check
	$(SIM) model --distinct-min 2000000
	$(PRODUCTION) fuzz --seeds 0..4 --check-determinism 10
	@scripts/same-digests kv=0..4 ctrler=0..2 shard_combined=0..2

fuzz: ## run the default campaign, the mutants, the corpus, the models and the production build
	$(SIM) fuzz --seeds $(FUZZ_SEEDS) --check-determinism 10
	$(SIM) mutants --check
	$(SIM) corpus run
	$(SIM) model --distinct-min 2000000
	$(PRODUCTION) fuzz --seeds $(PRODUCTION_SEEDS) --check-determinism 10
	@scripts/same-digests

fuzz-scenarios: ### run each scenario with random faults alone, and check that none is vacuous; takes about an hour
	$(SIM) fuzz $(SCENARIOS) --seeds $(FUZZ_SEEDS) --check-determinism 5 --keep-going

fuzz-production: setup ### fuzz the production build on the testbed's simulated kernel: FUZZ_SEEDS=0..5000 make fuzz-production
	$(PRODUCTION) fuzz --seeds $(FUZZ_SEEDS)
	@for file in sim/store/production/mutants/*.json; do mutant=$$(basename $$file .json); \
	  $(PRODUCTION) fuzz $$mutant --seeds 0..5000 --check-determinism 0 | grep ': fail: ' || \
	  { echo "$$mutant is not detected" >&2; exit 1; }; done

etcd-differential: setup ### compare the answers of eraft-etcd to 100,000 requests with those of etcd 3.5, which must be on the PATH
	DIFFERENTIAL_REQUESTS=$${DIFFERENTIAL_REQUESTS:-100000} cargo test -p eraft-etcd --lib differential

adapters: ### find, shrink and draw known bugs of published crates, and run their controls
	@scripts/test/adapters

programs: ### find, shrink and draw known failures of etcd, Redis and PySyncObj, run twelve common servers, and follow the tutorials
	@scripts/programs
	@scripts/test/tutorial-check docs/testbed/TUTORIAL_PROGRAMS.md docs/testbed/TUTORIAL_APPLICATION.md docs/testbed/TUTORIAL_COMPOSE.md

clients: setup ### run the Python and Go clients under the testbed, with 200 seeds of each case; needs go
	@scripts/test/cargo-tests quick --no-run
	@tests/clients/run target/debug

crash-states: ### check the disk model against forced shutdowns of ext4 and XFS images (needs root)
	@scripts/test/compare-crash-states

compatibility: ### run SQLite, LMDB, redb, fjall, quinn, smol and 100,000 call sequences on the simulated kernel
	@scripts/compatibility

etcd-suites: ### run the test suites of the Python clients aetcd and etcd3gw against eraft-etcd; needs etcdctl
	@scripts/test/etcd-suites

torture: setup ## kill, pause and partition real processes: TORTURE=scenarios/swarm/kv.toml MINUTES=10 make torture
	cargo build --release -p eraft-torture
	target/release/eraft-torture run $(or $(TORTURE),scenarios/swarm/kv.toml) --minutes $(or $(MINUTES),1) --eraft target/release/eraft-planted

soak: release ### run twelve scenarios on real processes for ten minutes each: SOAK="--jobs 2 --minutes 60" make soak
	cargo build --release -p eraft-torture
	target/release/eraft-torture soak $(SOAK)

lab: setup ### run the test suites ported from eRaft: 50 seeds each, 500 for Figure 8
	cargo sim-release fuzz scenarios/lab/*.toml --seeds 0..50 --keep-going
	cargo sim-release fuzz scenarios/lab/TestFigure8*.toml --seeds 0..500 --keep-going

lint: setup ## check formatting, clippy in both builds, rustdoc and dependencies
	@scripts/test/timed "fmt" $(MAKE) --no-print-directory fmt
	@scripts/test/timed "clippy, real" $(MAKE) --no-print-directory clippy-real
	@scripts/test/timed "clippy, simulated" $(MAKE) --no-print-directory clippy-sim
	@scripts/test/timed "docs" $(MAKE) --no-print-directory docs
	@scripts/test/timed "deny" $(MAKE) --no-print-directory deny

fmt:
	cargo fmt --all --check
	rustfmt --edition 2024 --check sim/testbed/adapters/*/sim.rs sim/testbed/benchmark/*/main.rs sim/testbed/compatibility/src/main.rs checker/comparison/src/main.rs

clippy-real:
	cargo clippy --workspace --all-targets -- -D warnings
	cargo clippy -p eraft --all-targets -- -D warnings

clippy-sim:
	cargo clippy $(SIM_FLAGS) --workspace --exclude eraft-checker --exclude eraft-etcd --exclude eraft-proto-generator --exclude eraft-torture --exclude 'eraft-testbed*' --exclude eraft-sim-production --all-targets -- -D warnings

docs:
	RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --lib

deny:
	@command -v cargo-deny >/dev/null || { echo "cargo-deny is missing; install it with: cargo install --locked cargo-deny" >&2; exit 3; }
	cargo deny --locked check bans licenses sources

advisories: ### check the dependencies against the RustSec database, which cargo-deny downloads
	cargo deny --locked check advisories

cross-check: ### run the simulator, the checker and a node on emulated aarch64, and type-check for macOS
	@scripts/test/cross-check

manual: ## build the searchable manual with rustdoc in target/manual, and check its links; needs mdbook and lychee
	@scripts/manual

include benches/benchmarks.mk

# Some systems set NAME in the environment, so only the command line counts.
NAME := basic
bench: ## run a benchmark: make bench NAME=etcd; NAME=list shows them all
	$(if $(filter $(NAME),$(BENCHMARKS)),,$(error there is no benchmark "$(NAME)"; choose one of: $(BENCHMARKS)))
	@$(MAKE) --no-print-directory bench-$(NAME)

release: setup ## build the release binary, without mutants: target/release/eraft
	. scripts/lib/optimized && cargo build --release $$FULL_SPEED -p eraft

deb: release ## build a Debian package in target/
	@scripts/deploy/package-deb

# Zig links against the symbols of an older glibc than this machine's. The pyproject.toml files have the settings of the wheels.
DIST_TARGET := x86_64-unknown-linux-gnu
DIST_TOOLS := maturin==1.17.3 cargo-zigbuild==0.25.1 ziglang==0.17.1
# Zig strips the symbol table together with the debug information, and a package with settings of its own does not inherit `strip`.
KEEP_SYMBOLS := --config=profile.release.package.eraft.strip=false
VERSION := $(shell sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
archive = tar -czf target/dist/$(1)-$(VERSION)-$(DIST_TARGET).tar.gz --owner=0 --group=0 LICENSE
dist: export PATH := $(CURDIR)/target/dist-tools/bin:$(PATH)
dist: setup ## build archives and wheels for glibc 2.28 or later in target/dist; needs Python with venv, and llvm-tools
	@rustc -vV | grep -qx 'host: $(DIST_TARGET)' || { echo "make dist: the build runs the simulator, so it needs a $(DIST_TARGET) host" >&2; exit 3; }
	python3 -m venv target/dist-tools && target/dist-tools/bin/pip install -q $(DIST_TOOLS)
	rm -rf target/dist
	GLIBC=2.28 scripts/build-sim-pgo
	cd sim/testbed && maturin build --release --locked --zig --target $(DIST_TARGET) --out $(CURDIR)/target/dist
	cd checker && maturin build --release --locked --zig --target $(DIST_TARGET) --out $(CURDIR)/target/dist
	. scripts/lib/optimized && CARGO_PROFILE_RELEASE_DEBUG=false CARGO_PROFILE_RELEASE_STRIP=none \
	  cargo zigbuild --release $$FULL_SPEED $(KEEP_SYMBOLS) --locked --target $(DIST_TARGET).2.28 -p eraft -p eraft-etcd
	for name in eraft eraft-check eraft-etcd eraft-testbed; do \
	  $(call archive,$$name) -C target/$(DIST_TARGET)/release $$name || exit; done
	$(call archive,eraft-sim) scenarios --transform 's,^scripts/demo$$,eraft-demo,' scripts/demo -C target/sim-pgo/$(DIST_TARGET)/sim-pgo eraft-sim
	cd target/dist && sha256sum *.tar.gz *.whl >SHA256SUMS

dist-check: ### install the results of `make dist` as a user would, and run them on glibc 2.28; needs micromamba
	@scripts/test/install-check dist

deploy-check: ### validate the files in deploy/
	@scripts/deploy/check

mutants: setup ## measure how quickly each layer detects each mutant
	cargo sim-release mutants

coverage: setup ### list the product lines that no simulation executes: COVERAGE="--scale 5" make coverage
	@scripts/blind-spots test
	@scripts/blind-spots coverage $(COVERAGE)

branches: setup ### list the branches of the client and the node that a core-minute of `fuzz` takes fewer than 30 times
	@scripts/blind-spots test
	@scripts/blind-spots branches

mutations: setup ### measure how many mechanical mutations `make fuzz` detects: MUTATIONS="--half held-out" make mutations
	@scripts/blind-spots test
	@scripts/blind-spots mutations $(MUTATIONS)
