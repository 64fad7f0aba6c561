# The commands of the project. `make` alone lists them.
#
# `run`, `test` and `lint` share the quick build, which optimises only the message path. `build`,
# packages and benchmarks optimise everything. Both leave their programs in target/release.
# CARGO_TARGET_DIR, if set, is honoured.

CARGO ?= cargo
TARGET := $(if $(CARGO_TARGET_DIR),$(CARGO_TARGET_DIR),target)
BIN := $(TARGET)/release
# Packages the build needs: a C and C++ compiler and libclang for RocksDB, and clang and lld for the
# WebAssembly function of the demo. No package of `run`, `test` or `lint` may bring a service.
BUILD_PACKAGES := build-essential pkg-config cmake clang lld libclang-dev libssl-dev zlib1g-dev
PACKAGING_PACKAGES := python3 file
CROSS_PACKAGES := g++-aarch64-linux-gnu qemu-user
LINT_PACKAGES := git shellcheck
TEST_PACKAGES := $(PACKAGING_PACKAGES) $(LINT_PACKAGES) curl iproute2 openssl valgrind tzdata libfontconfig1
LINT_TOOLS := python3=$(file <.python-version) node=26
TEST_TOOLS := $(LINT_TOOLS) javac=25 mvn=3.10
INTEROP_PACKAGES := buildah lintian mmdebstrap systemd-container
KAFKA_POM := tests/interop/kafka-pom.xml
QUICK := --release --config deploy/quick.toml
# The tests of a quick build, with debug assertions.
CHECKED := $(QUICK) --config tests/checked.toml --workspace --exclude verge-counts
NEXTEST := $(CARGO) nextest run $(CHECKED) --config-file tests/nextest.toml --tests
NEXTEST_VERSION := 0.9.132
TEST := $(CARGO) test --release --workspace
# Runs a step under a name and a time limit in seconds, and prints its time.
STEP := tests/step.sh
TOOLS := $(abspath $(TARGET))
export PATH := $(TOOLS)/servers/bin:$(PATH):$(TOOLS)/cargo-nextest/bin:$(TOOLS)/helm/bin
# jemalloc compiles each file three times, with debug information that every profile strips.
export EXTRA_CFLAGS ?= -g0
# Outside CI, a user who may not mount skips the checks that need root.
ifeq ($(CI)$(shell unshare --mount --net true 2>/dev/null && echo root),)
export VERGE_TEST_UNPRIVILEGED := 1
endif
# What test scripts take: BIN_DIR BUILD_DIR.
DIRS := $(abspath $(BIN)) $(abspath $(TARGET))
CHECKER := tests/checker/run.sh $(abspath $(BIN)) $(TOOLS)/checker
CHECKER_SEEDS ?= 1 2 3
DEMO_ARGS ?=
BENCH_ARGS ?=
# More cargo features for `run`, which has delta and etsi, and for `dist` and `cross`, which have none.
FEATURES ?=
ROADSIDE_FEATURES := --no-default-features $(if $(FEATURES),--features "$(FEATURES)")
ROADSIDE := --profile dist --config 'env.VERGE_BUILD="roadside"' -p verge -p verge-tools --bins $(ROADSIDE_FEATURES)
DEMO_PACKAGES := -p verge -p verge-cloud -p verge-shared-features --no-default-features \
	--features "$(strip delta etsi $(if $(findstring --kafka,$(DEMO_ARGS)),kafka) $(FEATURES))"
PEERS ?= verge,null,floor,mosquitto,nats,rumqttd

.DEFAULT_GOAL := help
.PHONY: help deps test-deps build run test conformance soak fuzz lint fmt doc quick clean-data

help: ## List the commands.
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):.*## (.*)/  make \1\t\2/' | expand -t 20

deps: ## Install what the build needs (Debian packages; needs root or sudo), and compile RocksDB, once.
	$(if $(word 2,$(TOOLS)),$(error jemalloc cannot be built in a path with spaces: set CARGO_TARGET_DIR to a folder without any))
	@deploy/install-packages.sh $(BUILD_PACKAGES)
	@deploy/build-rocksdb.sh

test-deps: deps ## Install the tests' tools, and unpack their servers into the build folder.
	@tests/require-tools.sh $(TEST_TOOLS)
	@deploy/install-packages.sh $(TEST_PACKAGES)
	@deploy/unpack-servers.sh $(TARGET)
	@cmp -s $(KAFKA_POM) $(TOOLS)/kafka/pom.xml || { rm -rf $(TOOLS)/kafka \
		&& mvn -B -q -f $(KAFKA_POM) dependency:copy-dependencies -DoutputDirectory=$(TOOLS)/kafka \
		&& cp $(KAFKA_POM) $(TOOLS)/kafka/pom.xml; }
	@command -v helm >/dev/null || ! command -v micromamba >/dev/null \
		|| micromamba create -q -y -p $(TOOLS)/helm -c conda-forge kubernetes-helm=4
	@command -v cargo-nextest >/dev/null \
		|| { command -v micromamba >/dev/null \
			&& micromamba create -q -y -p $(TOOLS)/cargo-nextest -c conda-forge cargo-nextest=$(NEXTEST_VERSION); } \
		|| CARGO_PROFILE_DEV_DEBUG=false $(CARGO) install --locked --debug --root $(TOOLS)/cargo-nextest \
			--no-default-features --features default-no-update cargo-nextest@$(NEXTEST_VERSION)

build: deps ## Build verge and verge-cloud for production: all features, all optimised.
	$(CARGO) build --release --workspace --bins
	@echo "built: $(BIN)/verge $(BIN)/verge-cloud"

# Leaves out the analytic crates. Their features change some shared crates, which `build` compiles again.
.PHONY: node dist
node: deps ## Build only the broker, verge. The demo also needs verge-cloud.
	$(CARGO) build --release -p verge --bin verge
	@echo "built: $(BIN)/verge"

dist: deps ## The node's program as it goes to roadside units: optimised as a whole. FEATURES=etsi adds the UPER decoder. A build of its own.
	$(CARGO) build $(ROADSIDE)
	@echo "built: $(TARGET)/dist/verge, and verge-tools for its demo and benchmark"

# Under Valgrind, rustix must ask the C library where the vDSO is.
.PHONY: layout
layout: test-deps ## Find anew which code an idle unit never runs, so that `dist` keeps it out of its memory. A build of its own.
	$(CARGO) build $(ROADSIDE) --features rustix/use-libc-auxv --config 'profile.dist.package.verge.strip="none"'
	deploy/layout.py $(TARGET)/dist/verge

.PHONY: cross package packaging-tools test-arm image deny
cross: deps ## The roadside program for 64-bit Arm, and a smoke test of it under qemu-user. FEATURES as for dist. A build of its own.
	@deploy/install-packages.sh $(CROSS_PACKAGES)
	rocksdb="$$(deploy/build-rocksdb.sh aarch64)" && ROCKSDB_LIB_DIR="$$rocksdb" CARGO="$(CARGO)" \
		deploy/cross.sh $(TARGET) $(ROADSIDE)
	tests/deploy/cross-smoke.sh qemu-aarch64 -L /usr/aarch64-linux-gnu $(abspath $(TARGET))/aarch64-unknown-linux-gnu/dist/verge
	@echo "built: $(TARGET)/aarch64-unknown-linux-gnu/dist/verge"

packaging-tools:
	@deploy/install-packages.sh $(PACKAGING_PACKAGES)
	@deploy/unpack-servers.sh $(TARGET) debhelper

# Only from the command line: other tools leave an ARCH in the environment.
ARCH :=
ifeq ($(ARCH),)
package: build packaging-tools ## Debian packages, archives and SBOMs of both programs, in target/package. ARCH=arm64: of `cross`, in target/package-arm64. ARCH=roadside: of `dist`, in target/package-roadside.
	deploy/package.sh $(BIN) $(TARGET)/package
else ifeq ($(ARCH)$(filter image,$(MAKECMDGOALS)),arm64)
package: cross packaging-tools
	VERGE_PACKAGE_BUILD='-p verge $(ROADSIDE_FEATURES)' \
		deploy/package.sh $(TARGET)/aarch64-unknown-linux-gnu/dist $(TARGET)/package-arm64 verge
else ifeq ($(ARCH)$(filter image,$(MAKECMDGOALS)),roadside)
package: dist packaging-tools
	VERGE_PACKAGE_BUILD='-p verge $(ROADSIDE_FEATURES)' deploy/package.sh $(TARGET)/dist $(TARGET)/package-roadside verge
else
$(error ARCH can only be arm64 or roadside, and not for an image; leave it out to build for this machine)
endif

test-arm: packaging-tools ## Test the packaging for Arm with a stand-in program, in seconds.
	@deploy/install-packages.sh $(CROSS_PACKAGES)
	tests/deploy/package-arm.sh

BUILDER ?= $(firstword $(foreach tool,docker podman buildah,$(shell command -v $(tool))) buildah)
VERSION := $(shell sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
# The chart and the Compose file ask for the first.
IMAGE ?= localhost/verge:$(VERSION) localhost/verge:latest
image: package ## A container image of both programs. BUILDER=docker, podman or buildah; IMAGE=name; BASE=base image.
	$(BUILDER) build -f deploy/Containerfile $(if $(BASE),--build-arg BASE=$(BASE)) $(addprefix -t ,$(IMAGE)) $(TARGET)/package

DENY := $(abspath $(TARGET))/cargo-deny
deny: export PATH := $(PATH):$(DENY)/bin
deny: ## Check the licences and sources of all crates against deny.toml.
	@command -v cargo-deny >/dev/null \
		|| { command -v micromamba >/dev/null && micromamba create -q -y -p $(DENY) -c conda-forge cargo-deny; } \
		|| $(CARGO) install --locked --root $(DENY) cargo-deny
	$(CARGO) deny --locked --workspace check licenses sources

.PHONY: demo-programs
demo-programs: deps
	$(CARGO) build $(QUICK) $(DEMO_PACKAGES) --bins

run: demo-programs ## The main job: a quick build, then a mesh on loopback, vehicles driving through it, a report.
	$(BIN)/verge demo $(DEMO_ARGS)

.PHONY: test-programs test-rust test-counts
test-programs: test-deps
	@$(STEP) "programs" 0 $(CARGO) build $(QUICK) --workspace --bins --test counts

test-rust: test-programs ## The Rust tests alone. ONLY='handover::' selects some, with the options of cargo-nextest.
	@$(STEP) "test programs" 0 $(NEXTEST) --no-run
	@$(STEP) "Rust tests" 0 $(NEXTEST) $(ONLY)

test-counts: test-programs ## Compare the hot path's instructions with tests/counts/expected.txt.
	@$(STEP) "instruction counts" 600 $(CARGO) test $(QUICK) --workspace --test counts

DIFFERENTIAL := $(CARGO) test --manifest-path tests/differential/Cargo.toml --target-dir $(TOOLS)/differential
test: test-rust test-counts ## The short check: one small instance of every kind of test.
	@VERGE_REGION_NODES=6 $(STEP) "a region and a storm" 0 $(NEXTEST) --run-ignored only \
		mesh::region:: mesh::storms::nothing_is_lost_while_sessions_roam
	@$(STEP) "checker" 900 $(CHECKER) --rounds 3 --fault-secs 2 --power-optional \
		--set handover.linger=2s --set shutdown.deadline=2s
	@$(MAKE) --no-print-directory --jobs=2 --output-sync=line test-libraries test-scripts
	@$(STEP) "demo" 300 $(MAKE) --no-print-directory --assume-old=demo-programs run DEMO_ARGS='--vehicles 10 --seconds 10 --calm'
	@[ -z "$$VERGE_TEST_UNPRIVILEGED" ] || echo "SKIPPED without root: full disks, network namespaces, the doors and the shipped set-ups' power failures"

# Two parts of `test` that run side by side: the first keeps a core busy, and the second mostly waits.
# Without `MAKEFLAGS=`, cargo looks for make's job server.
.PHONY: test-libraries test-scripts
test-libraries:
	@MAKEFLAGS= $(STEP) "doc tests" 600 $(CARGO) test $(QUICK) --workspace --doc
	@MAKEFLAGS= $(STEP) "differential codec tests" 900 $(DIFFERENTIAL)
	@MAKEFLAGS= $(STEP) "machine" 300 tests/deploy/machine.sh $(DIRS)
	@$(STEP) "dashboard" 900 tests/dashboard/run.sh $(DIRS)

test-scripts:
	@$(STEP) "reference" 300 deploy/reference/generate.py --check $(BIN)
	@$(STEP) "monitoring" 600 tests/deploy/monitoring.sh $(DIRS)
	@BIN_DIR=$(abspath $(BIN)) $(STEP) "doors" 300 tests/deploy/doors.py
	@BIN_DIR=$(abspath $(BIN)) $(STEP) "power failures" 300 tests/deploy/power.py
	@$(STEP) "V2X" 900 tests/v2x/run.sh $(DIRS)
	@$(STEP) "vehicle examples" 600 tests/vehicles/run.sh $(DIRS)
	@MAKEFLAGS= $(STEP) "package" 600 tests/deploy/package.sh $(DIRS)

.PHONY: test-install
test-install: deps ## `cargo install --git` of the last commit, then the demo in an empty folder. A build of its own.
	CARGO="$(CARGO)" tests/deploy/install-git.sh $(abspath $(TARGET))

conformance: test-programs ## What the standard says, whole, over each transport; then other people's judges (docs/reference/conformance.md).
	VERGE_CONFORMANCE=whole $(CARGO) test $(CHECKED) --test conformance -- --nocapture
	python3 tests/conformance/judges/judge.py $(abspath $(BIN)/verge) $(abspath $(TARGET)/judges)

quick: ## The cores' tests, in seconds, without RocksDB.
	$(CARGO) test -p verge-access -p verge-rules -p verge-v2x -p verge-functions -p verge-things -p verge-files -p verge-queues -p verge-terminals -p verge-model -p verge-mqtt-proto -p verge-storage -p verge-mesh-proto -p verge-broker-types -p verge-warnings -p verge-broker-core

.PHONY: test-released
# The commit of the previous release.
RELEASED := 742e8a18
test-released: test-programs ## The previous release in one mesh with these programs, and an upgrade from it. Builds that release once. VERGE_RELEASED_ONLY=1 runs it alone.
	@CARGO="$(CARGO)" $(STEP) "released programs" 0 tests/released/build.sh $(RELEASED) $(TOOLS)
	@$(STEP) "mesh with the release" 1800 tests/released/run.sh $(RELEASED) $(TOOLS)/released/$(RELEASED) $(DIRS)

.PHONY: interop
INTEROP := $(abspath $(TARGET))/interop
KEYCLOAK := 26.7.3
KEYCLOAK_ARCHIVE := $(INTEROP)/keycloak-quarkus-dist-$(KEYCLOAK).tar.gz
interop: test-programs ## Tests with real servers and tools: S3, MongoDB, Keycloak, a Kafka cluster, a function in Rust, packages, image, Compose file, Helm chart, the previous release. Needs root and micromamba.
	@command -v micromamba >/dev/null || { echo "make interop needs micromamba on PATH"; exit 2; }
	@deploy/install-packages.sh $(INTEROP_PACKAGES)
	test -x $(INTEROP)/bin/weed -a -x $(INTEROP)/bin/mongod || micromamba create -q -y -p $(INTEROP) -c conda-forge seaweedfs mongodb
	test -f $(KEYCLOAK_ARCHIVE) || mvn -q dependency:copy -Dartifact=org.keycloak:keycloak-quarkus-dist:$(KEYCLOAK):tar.gz -DoutputDirectory=$(INTEROP)
	VERGE_SINK_KILLS=$${VERGE_SINK_KILLS:-50} KEYCLOAK_ARCHIVE=$(KEYCLOAK_ARCHIVE) PATH="$$PATH:$(INTEROP)/bin" \
		$(CARGO) test $(CHECKED) --test processes -- --ignored seaweedfs:: mongodb:: keycloak::
	VERGE_SINK_KILLS=$${VERGE_SINK_KILLS:-50} \
		$(CARGO) test $(CHECKED) --test processes -- --ignored --test-threads 1 apache_kafka::
	tests/deploy/install.sh $(DIRS)
	tests/deploy/container.sh $(DIRS)
	tests/deploy/helm.sh $(DIRS)
	tests/interop/run.sh $(DIRS)
	@$(MAKE) --no-print-directory --assume-old=test-programs test-released

.PHONY: soak-once
soak-once: build test-deps ## The large and the timed tests, one at a time, and a whole round of the simulation.
	$(TEST) --lib --test processes -- --ignored --test-threads 1 \
		--skip abuse:: --skip seaweedfs:: --skip mongodb:: --skip keycloak:: --skip apache_kafka:: --skip upkeep::bench --skip rules::bench --skip functions::bench --skip terminals::bench --skip permits::bench
	VERGE_SIM_ROUND=0 $(TEST) --test simulation -- --include-ignored

soak: soak-once ## The same, then hundreds of kills, long storms, and simulation until interrupted.
	VERGE_CRASH_KILLS=$${VERGE_CRASH_KILLS:-250} $(TEST) --test processes crash:: -- --include-ignored --nocapture
	VERGE_SINK_KILLS=$${VERGE_SINK_KILLS:-50} $(TEST) --test processes -- --test-threads 1 rules::sinks rules::kafka:: rules::delta _contract
	$(MAKE) storms
	@round=1; while :; do \
		VERGE_SIM_ROUND=$$round $(TEST) --test simulation -- --include-ignored --nocapture || exit 1; \
		round=$$((round + 1)); \
	done

.PHONY: storms checker
checker: build test-deps ## Overlapping faults, power failures and operations on real nodes, in six layouts for each of CHECKER_SEEDS. Needs root.
	@$(STEP) "checker, a wiped disk" 1800 $(CHECKER) --wipe
	@status=0; for seed in $(CHECKER_SEEDS); do \
		for layout in "--regions 1" "--regions 1 --strict" "--regions 2" "--regions 2 --strict" \
				"--confined near" "--regions 2 --confined far"; do \
			$(STEP) "checker --seed $$seed $$layout" 3600 $(CHECKER) --seed $$seed $$layout || status=1; \
		done; \
	done; exit $$status

storms: checker ## The checker, then 24 nodes in networks of their own to which things happen, for 10 minutes each. VERGE_MESH_NODES, VERGE_MESH_SECS.
	VERGE_MESH_NODES=$${VERGE_MESH_NODES:-24} VERGE_MESH_SECS=$${VERGE_MESH_SECS:-600} \
		$(TEST) --test processes mesh::storms:: -- --include-ignored --nocapture --test-threads 1

.PHONY: mutations mesh-scale
# Cores only, built once with every deliberate bug in it, beside the other builds.
mutations: ## Break each rule of the mesh in turn, and see that the simulation notices (docs/internals/testing.md).
	RUSTFLAGS="--cfg mutation" CARGO_PROFILE_DEV_OPT_LEVEL=1 CARGO_TARGET_DIR=$(abspath $(TARGET))/mutations \
		$(CARGO) test -p verge-simulation mutations -- --nocapture

mesh-scale: build ## Meshes of 16 to 500 nodes and a million sessions in virtual time, then 200 real nodes (6 GB), and two with a million sessions that heal: the tables of docs/reference/performance.md.
	$(CARGO) run --release -p verge-mesh-proto --example many
	VERGE_REGION_NODES=$${VERGE_REGION_NODES:-200} $(TEST) --test processes mesh::region:: -- --include-ignored --nocapture
	tests/interop/fleet_time.py $(BIN) 100
	VERGE_HEAL_SESSIONS=$${VERGE_HEAL_SESSIONS:-1000000} \
		$(TEST) --test processes mesh::heal:: -- --include-ignored --nocapture --test-threads 1

.PHONY: bench bench-abuse bench-lake bench-sinks bench-edge bench-micro bench-counts bench-acl bench-usage bench-scale
bench: build ## The same work against Verge, a null broker, Mosquitto, NATS and rumqttd; writes target/benchmarks.md. BENCH_ARGS=--quick for some minutes, '--rounds 1 --seconds 1.2' for an hour, PEERS=… for others.
	@deploy/unpack-servers.sh $(TARGET) mosquitto nats-server
	$(BIN)/verge bench --peers $(PEERS) --page $(TARGET)/benchmarks.md --svg $(TARGET)/benchmarks.svg --json $(TARGET)/benchmarks.json $(BENCH_ARGS)

bench-abuse: build test-deps ## Clients that misbehave, one case at a time: the node's memory, and the latency of others (docs/reference/performance.md).
	$(TEST) --test processes abuse:: -- --include-ignored --nocapture --test-threads 1
	VERGE_ABUSE_ELSEWHERE=1 $(TEST) --test processes abuse::security_thousands -- --include-ignored --nocapture
	VERGE_ABUSE_APART=1 $(TEST) --test processes abuse:: -- --include-ignored --nocapture --test-threads 1

.PHONY: bench-absent bench-windows bench-backlog bench-files bench-shadows
bench-backlog: build ## A million messages for a slow subscriber: resident memory, beside one that keeps up.
	tests/interop/backlog_bench.py $(BIN)/verge

bench-absent: build ## 2,000 absent sessions with 100,000 messages each: a unit's resident memory. It takes 10 GB of disk.
	tests/interop/absent_bench.py $(BIN)/verge

bench-windows: build ## CPU time for a message in a window, beside the verge in VERGE_BASELINE_DIR.
	tests/interop/windows_bench.py $(BIN)/verge $(VERGE_BASELINE_DIR)/verge

bench-shadows: build ## A million shadows: resident memory, and the rates of writing and reading them.
	tests/interop/shadows_bench.py $(BIN)/verge

bench-files: build ## Files for updates: bytes over the backhaul, the rate beside nginx, and memory.
	@deploy/unpack-servers.sh $(TARGET) nginx
	tests/interop/files_bench.py $(BIN)/verge $(TARGET)/servers/bin/nginx

.PHONY: bench-leases bench-permits bench-programs
bench-permits: test-deps ## What the check of a unit's permits adds to the instructions of a forwarded message.
	$(CARGO) build --release -p verge --config 'profile.release.package.verge.strip="none"'
	$(TEST) --test processes operate::permits::bench -- --ignored --nocapture

bench-leases: build ## What confining units adds to a handover between two of them.
	$(TEST) --test processes operate::confinement_bench -- --ignored --nocapture

bench-programs: build ## A program of 30 MB for 100 units: the time, and the bytes on each backhaul. It takes 6 GB of disk.
	$(TEST) --test processes operate::programs::bench -- --ignored --nocapture

bench-lake: build ## A table aged by 30 simulated days of commits, beside a new one: the cost of a commit and of a query.
	$(TEST) --lib upkeep::bench -- --ignored --nocapture

bench-sinks: build test-deps ## Measure SQL rules and their sinks against real servers, one at a time.
	$(TEST) --test processes rules::bench -- --ignored --nocapture --test-threads 1

.PHONY: bench-terminals
bench-terminals: build test-deps ## CPU time for a terminal's report and memory for an idle one, beside an MQTT client.
	$(TEST) --test processes terminals::bench -- --ignored --nocapture --test-threads 1

bench-edge: build ## CPU time for routing a CAM, also among many warnings, for a signature, and for an empty function.
	$(TEST) --test processes functions::bench -- --ignored --nocapture
	$(TEST) --lib bench_a_known_signer -- --ignored --nocapture
	tests/v2x/run.sh $(DIRS) --pattern bench.py

bench-micro: ## Criterion's measurements of codec, session, router, shard and rules; BENCH=name for some of them.
	$(CARGO) bench -p verge-mqtt-proto -p verge-broker-core -p verge-rules --benches -- $(BENCH)

bench-counts: test-deps ## Write how many instructions the hot path takes now; make test fails if it takes 5 % more.
	VERGE_COUNTS_UPDATE=1 $(CARGO) test $(QUICK) --workspace --test counts -- --nocapture

bench-acl: test-deps ## Instructions a message with an ACL of 1,000 rules, and without one.
	$(CARGO) test $(QUICK) --workspace --test counts -- --ignored --nocapture cost_of_authorisation

bench-usage: test-deps ## Instructions a message with and without the counting of usage (docs/reference/performance.md).
	$(CARGO) test $(QUICK) --workspace --test counts -- --ignored --nocapture cost_of_usage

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
			$(FUZZ_DIR)/corpus/$$name corpus/$$name -- -max_total_time=$(FUZZ_SECONDS) -max_len=4096 \
			-malloc_limit_mb=128 -rss_limit_mb=1024 -timeout=10; \
	done

fmt: ## Format the code.
	$(CARGO) fmt --all

CLIPPY := env CARGO_INCREMENTAL=1 $(CARGO) clippy $(QUICK)
lint: deps ## Format check and lints, also of the builds without optional features.
	@tests/require-tools.sh $(LINT_TOOLS)
	@deploy/install-packages.sh $(LINT_PACKAGES)
	@$(STEP) "format" 0 $(CARGO) fmt --all --check
	@$(STEP) "scripts" 0 .ci/lint-scripts.sh $(TOOLS)
	@$(STEP) "crates" 300 tests/deploy/crates.py
	@$(STEP) "CI's copy" 60 tests/deploy/ci_copy.py
	@$(STEP) "clippy" 0 $(CLIPPY) --workspace --all-targets -- -D warnings
	@$(STEP) "clippy, make run" 0 $(CLIPPY) $(DEMO_PACKAGES) -- -D warnings
	@$(STEP) "clippy, roadside" 0 $(CLIPPY) -p verge --no-default-features -- -D warnings

doc: ## Build the documentation of the crates.
	$(CARGO) doc $(QUICK) --workspace --no-deps

.PHONY: reference
reference: test-programs ## Write the keys, limits, commands, routes and metrics of docs/reference; make test fails if they are stale.
	VERGE_DOCS_UPDATE=1 $(NEXTEST) the_manual_lists_every_key
	deploy/reference/generate.py $(BIN)

clean-data: ## Remove the default data directory.
	rm -rf verge-data
