# `make help` lists the targets, and scripts/README.md the places of the specialized checks.
.DEFAULT_GOAL := help
# The seeds of the campaigns.
fuzz: FUZZ_SEEDS ?= 0..3000
fuzz-production: FUZZ_SEEDS ?= 0..200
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

.PHONY: help setup demo test drills test-ci test-all fuzz fuzz-production programs clients crash-states torture lab cross-check
.PHONY: manual bench release deb dist dist-check deploy-check coverage mutations

# Lists the targets of a file with their descriptions.
describe = sed -nE 's/^([a-z-]+):.* \#\# /\1\t/p' $(1) | expand -t 20

help:
	@$(call describe,Makefile)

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

test-ci: test ## the first tier: `make test`, real processes, the simulator's tests, the regression corpus and a short campaign
	@AHEAD=$(WITH_SIMULATOR) scripts/test/timed "tests, long" scripts/test/cargo-tests long
ifneq ($(WITH_SIMULATOR),)
	@scripts/test/timed "tests, simulator" scripts/test/cargo-tests sim
	@scripts/test/timed "corpus, campaign" scripts/test/campaigns first-tier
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
	@scripts/test/timed "campaigns, mutants" scripts/test/campaigns second-tier
	@scripts/test/timed "no mutants" scripts/test/no-mutants
	@scripts/test/timed "testbed tutorials" scripts/test/tutorial-check
	@scripts/test/timed "protocol tutorial" scripts/test/protocol-tutorial
	@SEEDS=30 scripts/test/timed "redb, power losses" scripts/compatibility redb
	@PATH=$$PWD/target/debug:$$PATH scripts/test/timed "eraft as a program" testbed-programs fuzz examples/programs/eraft/cluster.toml --seeds 0..6
	@scripts/test/timed "clients, all cases" tests/clients/run target/debug --seeds 0..8
	@scripts/test/timed "install, quick" scripts/test/install-check quick
	@scripts/test/timed "deployment" scripts/deploy/check

fuzz: ## run the default campaign, the mutants, the corpus, the models and the production build
	$(SIM) fuzz --seeds $(FUZZ_SEEDS) --check-determinism 10
	$(SIM) mutants --check
	$(SIM) corpus run
	$(SIM) model --distinct-min 2000000
	$(PRODUCTION) fuzz --seeds $(PRODUCTION_SEEDS) --check-determinism 10
	@scripts/same-digests

fuzz-production: setup ## fuzz the production build on the testbed's simulated kernel: FUZZ_SEEDS=0..5000 make fuzz-production
	$(PRODUCTION) fuzz --seeds $(FUZZ_SEEDS)
	@for file in sim/store/production/mutants/*.json; do mutant=$$(basename $$file .json); \
	  $(PRODUCTION) fuzz $$mutant --seeds 0..5000 --check-determinism 0 | grep ': fail: ' || \
	  { echo "$$mutant is not detected" >&2; exit 1; }; done

programs: ## find, shrink and draw known failures of etcd, Redis and PySyncObj, run twelve common servers, and follow the tutorials
	@scripts/programs
	@scripts/test/tutorial-check docs/testbed/TUTORIAL_PROGRAMS.md docs/testbed/TUTORIAL_APPLICATION.md docs/testbed/TUTORIAL_COMPOSE.md

clients: setup ## run the Python and Go clients under the testbed, with 200 seeds of each case; needs go
	@scripts/test/cargo-tests quick --no-run
	@tests/clients/run target/debug

crash-states: ## check the disk model against forced shutdowns of ext4 and XFS images (needs root)
	@scripts/test/compare-crash-states

torture: setup ## kill, pause and partition real processes: TORTURE=scenarios/swarm/kv.toml MINUTES=10 make torture
	cargo build --release -p eraft-torture
	target/release/eraft-torture run $(or $(TORTURE),scenarios/swarm/kv.toml) --minutes $(or $(MINUTES),1) --eraft target/release/eraft-planted

lab: setup ## run the test suites ported from eRaft: 50 seeds each, 500 for Figure 8
	cargo sim-release fuzz scenarios/lab/*.toml --seeds 0..50 --keep-going
	cargo sim-release fuzz scenarios/lab/TestFigure8*.toml --seeds 0..500 --keep-going

cross-check: ## run the simulator, the checker and a node on emulated aarch64, and type-check for macOS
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

dist-check: ## install the results of `make dist` as a user would, and run them on glibc 2.28; needs micromamba
	@scripts/test/install-check dist

deploy-check: ## validate the files in deploy/
	@scripts/deploy/check

coverage: setup ## list the product lines that no simulation executes: COVERAGE="--scale 5" make coverage
	@scripts/blind-spots test
	@scripts/blind-spots coverage $(COVERAGE)

mutations: setup ## measure how many mechanical mutations `make fuzz` detects: MUTATIONS="--half held-out" make mutations
	@scripts/blind-spots test
	@scripts/blind-spots mutations $(MUTATIONS)
