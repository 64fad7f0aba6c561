# The commands of the project. `make` alone lists them.
#
# Every build is the same build: the `release` profile over the whole workspace, so that RocksDB's
# C++ and the analytic crates are compiled once and serve running, testing and the release binaries.
# CARGO_TARGET_DIR, if set, is honoured.

CARGO ?= cargo
TARGET := $(if $(CARGO_TARGET_DIR),$(CARGO_TARGET_DIR),target)
BIN := $(TARGET)/release
# Packages the build needs: a C and C++ compiler and libclang for RocksDB. HAProxy, Mosquitto and
# its clients, Python's venv and npm are for tests against other people's programs.
BUILD_PACKAGES := build-essential pkg-config cmake clang libclang-dev libssl-dev zlib1g-dev
TEST_PACKAGES := iproute2 nftables haproxy mosquitto mosquitto-clients python3-venv python3-pip $(if $(shell command -v npm),,nodejs npm) openssl shellcheck valgrind postgresql mariadb-server redis-server slapd influxdb clickhouse-server
TEST := $(CARGO) test --release --workspace
DEMO_ARGS ?=
BENCH_ARGS ?=
PEERS ?= verge,null,mosquitto,rumqttd

.DEFAULT_GOAL := help
.PHONY: help deps test-deps build run test conformance soak fuzz lint fmt doc quick clean-data

help: ## List the commands.
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):.*## (.*)/  make \1\t\2/' | expand -t 20

deps: ## Install what the build needs (Debian packages; needs root or sudo), and compile RocksDB, once.
	@deploy/install-packages.sh $(BUILD_PACKAGES)
	@deploy/build-rocksdb.sh

test-deps: deps ## Install what the tests need beyond the build.
	@deploy/install-packages.sh $(TEST_PACKAGES)

build: deps ## Build the release binaries, verge and verge-cloud.
	@if [ ! -e $(BIN)/verge ]; then echo "First build: about 40 minutes on 2 idle cores, most of it RocksDB's C++ and the analytic crates; later builds take seconds."; fi
	$(CARGO) build --release --workspace --bins
	@echo "built: $(BIN)/verge $(BIN)/verge-cloud"

.PHONY: dist
dist: deps ## The node's program as it goes to roadside units: optimised as a whole, 19 MB. A build of its own.
	$(CARGO) build --profile dist -p verge --bin verge --no-default-features
	@echo "built: $(TARGET)/dist/verge"

run: build ## The main job: a mesh on loopback, vehicles driving through it, a report.
	$(BIN)/verge demo $(DEMO_ARGS)

# Programs and tests in one build: the programs' crates follow one another, and would leave a core idle.
# One thread more than cores, because tests of processes mostly wait.
test: test-deps ## The short check: one small instance of every kind of test.
	$(CARGO) build --release --workspace --bins --tests --examples
	RUST_TEST_THREADS=$${RUST_TEST_THREADS:-$$(($$(nproc) + 1))} $(TEST)
	VERGE_REGION_NODES=6 $(TEST) --test processes -- --ignored mesh::region:: mesh::storms::nothing_is_lost_while_sessions_roam
	$(CARGO) test --manifest-path tests/differential/Cargo.toml --target-dir $(abspath $(TARGET))/differential

conformance: build test-deps ## What the standard says, whole, over each transport; then other people's judges (docs/conformance.md).
	VERGE_CONFORMANCE=whole $(TEST) --test conformance -- --nocapture
	python3 tests/conformance/judges/judge.py $(abspath $(BIN)/verge) $(abspath $(TARGET)/judges)

quick: ## The cores' tests, in seconds, without RocksDB.
	$(CARGO) test -p verge-access -p verge-rules -p verge-model -p verge-mqtt-proto -p verge-storage -p verge-mesh-proto -p verge-broker-core

.PHONY: interop
INTEROP := $(abspath $(TARGET))/interop
interop: build test-deps ## Tests against real servers from conda-forge: SeaweedFS as S3. Needs micromamba.
	@command -v micromamba >/dev/null || { echo "make interop needs micromamba on PATH"; exit 2; }
	test -x $(INTEROP)/bin/weed || micromamba create -q -y -p $(INTEROP) -c conda-forge seaweedfs
	PATH="$$PATH:$(INTEROP)/bin" $(TEST) --test processes seaweedfs:: -- --ignored

.PHONY: soak-once
soak-once: build test-deps ## The large and the timed tests, one at a time, and a whole round of the simulation.
	$(TEST) --lib --test processes -- --ignored --test-threads 1 --skip abuse:: --skip seaweedfs:: --skip upkeep::bench
	VERGE_SIM_ROUND=0 $(TEST) --test simulation -- --include-ignored

soak: soak-once ## The same, then hundreds of kills, long storms, and simulation until interrupted.
	VERGE_CRASH_KILLS=$${VERGE_CRASH_KILLS:-250} $(TEST) --test processes crash:: -- --include-ignored --nocapture
	VERGE_SINK_KILLS=$${VERGE_SINK_KILLS:-50} $(TEST) --test processes -- --test-threads 1 rules::sinks rules::kafka::sink
	$(MAKE) storms
	@round=1; while :; do \
		VERGE_SIM_ROUND=$$round $(TEST) --test simulation -- --include-ignored --nocapture || exit 1; \
		round=$$((round + 1)); \
	done

.PHONY: storms
storms: build test-deps ## 24 nodes in networks of their own to which things happen, for 10 minutes each. VERGE_MESH_NODES, VERGE_MESH_SECS.
	VERGE_MESH_NODES=$${VERGE_MESH_NODES:-24} VERGE_MESH_SECS=$${VERGE_MESH_SECS:-600} \
		$(TEST) --test processes mesh::storms:: -- --include-ignored --nocapture --test-threads 1

.PHONY: mutations mesh-scale
# Cores only, built once with every deliberate bug in it, beside the other builds.
mutations: ## Break each rule of the mesh in turn, and see that the simulation notices (docs/testing.md).
	RUSTFLAGS="--cfg mutation" CARGO_PROFILE_DEV_OPT_LEVEL=1 CARGO_TARGET_DIR=$(abspath $(TARGET))/mutations \
		$(CARGO) test -p verge-simulation mutations -- --nocapture

mesh-scale: build ## Meshes of 16 to 500 nodes and a million sessions in virtual time, then 200 real nodes (6 GB), and two with a million sessions that heal: the tables of docs/performance.md.
	$(CARGO) run --release -p verge-mesh-proto --example many
	VERGE_REGION_NODES=$${VERGE_REGION_NODES:-200} $(TEST) --test processes mesh::region:: -- --include-ignored --nocapture
	VERGE_HEAL_SESSIONS=$${VERGE_HEAL_SESSIONS:-1000000} \
		$(TEST) --test processes mesh::heal:: -- --include-ignored --nocapture --test-threads 1

.PHONY: bench bench-abuse bench-lake bench-micro bench-counts bench-acl bench-scale
bench: build ## The same work against Verge, a null broker, Mosquitto and rumqttd; writes target/benchmarks.md. BENCH_ARGS=--quick for some minutes, '--rounds 1 --seconds 1.2' for an hour, PEERS=… for others.
	$(BIN)/verge bench --peers $(PEERS) --page $(TARGET)/benchmarks.md --svg $(TARGET)/benchmarks.svg --json $(TARGET)/benchmarks.json $(BENCH_ARGS)

bench-abuse: build test-deps ## Clients that misbehave, one case at a time: the node's memory, and the latency of others (docs/performance.md).
	$(TEST) --test processes abuse:: -- --include-ignored --nocapture --test-threads 1
	VERGE_ABUSE_ELSEWHERE=1 $(TEST) --test processes abuse::security_thousands -- --include-ignored --nocapture
	VERGE_ABUSE_APART=1 $(TEST) --test processes abuse:: -- --include-ignored --nocapture --test-threads 1

bench-lake: build ## A table aged by 30 simulated days of commits, beside a new one: the cost of a commit and of a query.
	$(TEST) --lib upkeep::bench -- --ignored --nocapture

bench-micro: ## Criterion's measurements of codec, session, router, shard and rules; BENCH=name for some of them.
	$(CARGO) bench -p verge-mqtt-proto -p verge-broker-core -p verge-rules --benches -- $(BENCH)

bench-counts: test-deps ## Write how many instructions the hot path takes now; make test fails if it takes 5 % more.
	VERGE_COUNTS_UPDATE=1 $(TEST) --test counts -- --nocapture

bench-acl: test-deps ## Instructions a message with an ACL of 1,000 rules, and without one.
	$(TEST) --test counts -- --ignored --nocapture

bench-scale: build ## A million sessions and five million subscriptions in one node, without sockets; and the start of a node that a million parked sessions wait in.
	$(CARGO) run --release -p verge-broker-core --example scale
	$(CARGO) run --release --workspace --example parked -- $(BIN)/verge

FUZZ_SECONDS ?= 60
FUZZ_DIR := $(abspath $(TARGET))/fuzz

# Coverage-guided fuzzing needs flags that a stable compiler only takes when told so.
fuzz: deps ## Fuzz every entry point for FUZZ_SECONDS each, from the committed corpus.
	@command -v cargo-fuzz >/dev/null || $(CARGO) install --locked cargo-fuzz
	cd tests/fuzz && RUSTC_BOOTSTRAP=1 CARGO_TARGET_DIR=$(FUZZ_DIR) $(CARGO) fuzz build --fuzz-dir .
	@set -e; cd tests/fuzz; for target in targets/*.rs; do \
		name=$$(basename $$target .rs); echo "== $$name"; mkdir -p $(FUZZ_DIR)/corpus/$$name; \
		RUSTC_BOOTSTRAP=1 CARGO_TARGET_DIR=$(FUZZ_DIR) $(CARGO) fuzz run --fuzz-dir . $$name \
			$(FUZZ_DIR)/corpus/$$name corpus/$$name -- -max_total_time=$(FUZZ_SECONDS) -max_len=4096; \
	done

fmt: ## Format the code.
	$(CARGO) fmt --all

lint: test-deps ## Format check and lints, as CI runs them.
	$(CARGO) fmt --all --check
	.ci/lint-scripts.sh $(abspath $(TARGET))
	$(CARGO) clippy --release --workspace --all-targets -- -D warnings

doc: ## Build the documentation of the crates.
	$(CARGO) doc --release --workspace --no-deps

clean-data: ## Remove the default data directory.
	rm -rf verge-data
