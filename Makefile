# `make help` lists the targets.
#
# Tests, demo and benchmarks start their own servers on free ports, and stop them afterwards.
# Each target first installs the tools that it needs, unless they are present.

SHELL := /bin/bash
CARGO ?= cargo
POSTGRES_VERSIONS ?= 13 14 15 16 17 18 19
KAFKA_VERSIONS ?= 3.4.1 3.9.1
FUZZ_SECONDS ?= 10
IMAGE ?= walpost$(TARGET:%=-%)
CYCLONEDX_VERSION ?= 0.5.9
# The architectures of a release, and its oldest supported glibc. The host's architecture comes first,
# because its binary generates the man pages for all packages.
MACHINES ?= $(shell uname -m) $(filter-out $(shell uname -m),x86_64 aarch64)
GLIBC = 2.17

# An integration test spends most of its time waiting for servers, so it takes several to keep a core busy.
# More than three saturate the cores, which delays the tests that depend on a timeout.
export RUST_TEST_THREADS ?= $(shell echo $$((3 * $$(nproc 2>/dev/null || echo 1))))
export WALPOST_CACHE ?= $(or $(XDG_CACHE_HOME),$(shell echo ~/.cache))/walpost

INSTALL = @tests/services/install.sh
# What the tiers of tests/tiers.txt need beside one Postgres and one Kafka.
FOR_EXTENDED = python_drivers aws kubernetes debezium registry pgbouncer prometheus browser pg_upgrade 17 18
FOR_TESTS = $(FOR_EXTENDED) applications previous_debezium old_debezium mirror_maker watermill wagtail patroni postgis pgvector \
    debian drivers spring maintenance collector clickhouse image helm kafka-3.4.1 13 14 19

# The producer, security, poison and exactly-once tests, which `make test-batching` and `make test-librdkafka` repeat.
TRANSPORT_TESTS = producer:: kafka:: tls:: credentials:: deadletter:: publish::outage:: postgres::oldest:: exactly_once \
    $(addprefix --skip ,::postgres_ credentials::kube::)

# The unit and integration tests that depend on the version of OpenSSL, which `make test-tls` repeats.
TLS_UNIT_TESTS = tls keystore:: http_client:: source::tests::access:: link::scram::
TLS_TESTS = tls:: avro::trust:: credentials::oauth:: credentials::stores::

# `make dev`, demo, tests and torture share one build; PROFILE=release optimises it.
PROFILE ?= dev
# Development builds link the system's OpenSSL 3 if there is one; `make test FEATURES=` compiles the
# release's. The shell evaluates this in each recipe, after the installation.
FEATURES ?= $$(pkg-config --atleast-version=3 openssl && echo --no-default-features)
TEST = $(CARGO) test --profile $(PROFILE) --locked $(FEATURES)
SABOTAGED = $(TEST) --features sabotage
TORTURE = $(TEST) --test torture --
export TESTS ROUNDS SEED FROM MODE DELIVERY JOBS TRANSPORT BROKERS BROKER_FAULTS RECOVERY OPERATION EVERY SOAK_SECONDS

.NOTPARALLEL:
.DEFAULT_GOAL := help
.PHONY: help build docs screenshots image manifests dev demo demo-takeover test test-extended test-weekly test-all test-long test-batching test-librdkafka test-tls test-times torture torture-check mutants mutants-check soak test-matrix bench lint deny advisories fuzz check-targets sbom release services services-ci clean

help:
	@awk -F ':.*## ' '/^##@ / { printf "\n%s\n", substr($$0, 5) } /^[a-z-]+:.*## / { printf "  make %-15s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

##@ Demos

dev: ## Postgres, Kafka and walpost for your application, until Ctrl-C (DEV_POSTGRES_PORT=15432 DEV_KAFKA_PORT=19092 DEV_UI_PORT=18083)
	@tests/install-beside '$(TEST) --no-run --test demo'
	@# Not run by Cargo, which would neither pass on a SIGTERM nor wait for the cleanup.
	@built=$$($(TEST) --no-run --test demo --message-format json-render-diagnostics) && \
	    exec "$$(sed -n 's|.*"executable":"\([^"]*/demo-[^"/]*\)".*|\1|p' <<<"$$built")" dev

demo: ## a source and a sink survive a SIGKILL and a dropped slot; KEEP=1 leaves them running
	@tests/install-beside '$(TEST) --no-run --test demo'
	@$(TEST) --test demo

demo-takeover: ## migrate a Connect cluster (CONNECTORS=20) to walpost and back; compare resource use
	$(INSTALL) debezium
	@$(TEST) --test demo -- takeover

##@ Tests for every change

test: ## all unit tests, and an integration test for each guarantee and command
	@tests/install-beside '$(TEST) --no-run --lib --bins --test it'
	@tests/run quick $(TEST)

test-extended: ## the other integration tests of .ci/run, one for each mechanism; TESTS="sink:: offset::" narrows any tier
	$(INSTALL) $(FOR_EXTENDED)
	@tests/run extended $(TEST)

lint: ## format, clippy, documentation, and dependencies when cargo-deny is installed
	@for target in fuzz/fuzz_targets/*.rs; do grep -q " mod $$(basename $$target .rs);" tests/fuzz_targets.rs || \
	    { echo "lint: add $$target to tests/fuzz_targets.rs" >&2; exit 1; }; done
	$(CARGO) fmt --check
	$(CARGO) clippy --locked $(FEATURES) --features sabotage,fuzzing --lib --bins --benches --test '*' -- -D warnings
	@# With --examples, the dependencies have the features that clippy has just checked them with.
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked $(FEATURES) --lib --examples --no-deps --document-private-items --quiet
	@if $(CARGO) deny --version >/dev/null 2>&1; then $(MAKE) --no-print-directory deny; \
	    else echo "lint: cargo-deny is not installed, dependencies were not checked"; fi

deny: ## check the licences, sources and bans of all dependencies
	$(CARGO) deny --locked check bans licenses sources

advisories: ## fail if the bundled OpenSSL is out of support, or a dependency has a security advisory; needs cargo-deny and the network
	@packaging/openssl-support
	$(CARGO) deny --locked check advisories

mutants-check: ## verify that every module of `make mutants` exists and has unit tests
	@CARGO=$(CARGO) tests/mutants/run --check $(FEATURES)

##@ Long tests and measurements

test-weekly: ## the integration tests that .ci/run leaves out: variants, packages, the chart and further server versions
	$(INSTALL) $(FOR_TESTS)
	@tests/run weekly $(TEST)
	@$(if $(TESTS),,$(MAKE) --no-print-directory check-targets)

test-all: ## the tests of all three tiers, and check-targets; installs several GB of tools
	$(INSTALL) $(FOR_TESTS)
	@tests/run all $(TEST)
	@$(if $(TESTS),,$(MAKE) --no-print-directory check-targets)

check-targets: ## type-check the crate and its unit tests for macOS and musl; part of test-weekly
	@tests/check-targets

test-long: ## hours: both transports, up to 200 torture rounds per mode, the injected bugs, fuzzing and mutants
	$(MAKE) test-batching test-librdkafka
	WALPOST_SIMULATION_SEEDS=0..20000 $(TEST) --lib batching::simulation
	$(MAKE) torture ROUNDS=200
	$(MAKE) torture ROUNDS=200 BROKERS=3 TAKEOVERS=0
	$(MAKE) torture FROM=35 ROUNDS=30 WALPOST_TEST_KAFKA=3.9.1
	$(MAKE) torture ROUNDS=200 MODE=sink
	$(MAKE) torture ROUNDS=30 MODE=routine
	$(MAKE) torture ROUNDS=200 MODE=changes DELIVERY=at-least-once
	$(MAKE) torture ROUNDS=200 MODE=changes DELIVERY=exactly-once
	$(MAKE) torture ROUNDS=200 MODE=loads
	$(MAKE) torture ROUNDS=200 MODE=operator
	$(MAKE) torture MODE=reconcile
	$(MAKE) torture-check
	$(MAKE) torture-check MODE=sink
	$(MAKE) torture-check MODE=changes
	$(MAKE) fuzz FUZZ_SECONDS=60 mutants

test-batching: ## the producer, security, poison and exactly-once tests on the batching transport
	$(INSTALL) $(FOR_TESTS)
	@WALPOST_TEST_TRANSPORT=batching $(TEST) --test it -- $(TRANSPORT_TESTS)

test-librdkafka: ## the same tests on librdkafka, also with exactly-once delivery
	$(INSTALL) $(FOR_TESTS)
	@WALPOST_TEST_TRANSPORT=librdkafka $(TEST) --test it -- $(TRANSPORT_TESTS)

test-tls: FEATURES =
test-tls: ## the TLS tests with the default features, and thus with the OpenSSL that a release contains
	$(INSTALL)
	@$(TEST) --lib -- $(TLS_UNIT_TESTS)
	@$(TEST) --test it -- $(TLS_TESTS)

torture: ## ROUNDS rounds of random faults under load, then TAKEOVERS takeovers; also SEED, FROM, MODE=sink, routine, changes, exposures, loads, settings, operator or reconcile
	$(INSTALL) torture_kafka faketime debezium pgbouncer $(WALPOST_TEST_KAFKA:%=kafka-%)
	@$(if $(filter reconcile,$(MODE)),COMPARISONS=$(or $(ROUNDS),100) $(TEST) --test it -- \
	    reconcile::read_model::what_only_moves,$(TORTURE))
	@# The takeovers from Debezium concern only a full run of a source.
	@$(if $(FROM)$(filter sink routine changes exposures loads settings operator reconcile,$(MODE))$(filter 0,$(TAKEOVERS)),,TAKEOVERS=$(or $(TAKEOVERS),5) $(TEST) --test it -- \
	    --nocapture takeover::a_cluster takeover::a_killed)

torture-check: ## verify that the tests detect injected bugs (ROUNDS for longer)
	$(INSTALL) torture_kafka faketime
	@$(SABOTAGED) --test torture -- check
	@$(if $(filter sink changes,$(MODE)),,$(SABOTAGED) --test it -- --nocapture sabotage::)

mutants: ## mutation tests of the modules behind the delivery guarantees (MUTANTS="--shard 0/4")
	@CARGO=$(CARGO) nice tests/mutants/run $(FEATURES) $(MUTANTS)

soak: ## steady load with reconnects for SOAK_SECONDS; memory and descriptors stay flat
	$(INSTALL) torture_kafka
	@$(TORTURE) soak

# Postgres 13 and Kafka 3 get the quick tests. Others need what those lack, such as SCRAM with KRaft.
test-matrix: ## the integration tests on each server version (POSTGRES_VERSIONS="13 18" KAFKA_VERSIONS=3.9.1)
	$(INSTALL) $(FOR_TESTS) 15 $(POSTGRES_VERSIONS) $(KAFKA_VERSIONS:%=kafka-%)
	@quick="--exact $$($(TEST) --test it -- --list | tests/select quick)" || exit; \
	failed=; for version in $(POSTGRES_VERSIONS); do \
	    echo "== Postgres $$version"; \
	    tests="--skip old_debezium::"; [ $$version != 13 ] || tests=$$quick; \
	    WALPOST_TEST_PG_BIN="$$WALPOST_CACHE/postgres-$$version/bin" \
	        $(TEST) --test it -- $$tests || failed="$$failed, Postgres $$version"; \
	done; \
	for version in $(KAFKA_VERSIONS); do \
	    echo "== Kafka $$version"; \
	    WALPOST_TEST_KAFKA=$$version $(TEST) --test it -- $$quick || failed="$$failed, Kafka $$version"; \
	done; \
	if [ -n "$$failed" ]; then echo "test-matrix: failed on$${failed#,}" >&2; exit 1; fi

fuzz: ## every fuzz target for FUZZ_SECONDS each (FUZZ_TARGETS="avro pgoutput")
	@CARGO=$(CARGO) fuzz/run $(FUZZ_SECONDS) $(FUZZ_TARGETS)

bench: ## throughput, CPU time, memory, latency; BENCH_DEBEZIUM=1 compares
	benches/run.sh

test-times: export WALPOST_TEST_TIMES = $(CURDIR)/test-times.log
test-times: ## `make test`, then the tests and shared servers that use the most CPU time (TIER=extended, weekly or all)
	@rm -f "$$WALPOST_TEST_TIMES"
	@$(MAKE) --no-print-directory test$(addprefix -,$(filter-out quick,$(TIER)))
	@printf 'elapsed\tCPU\ttest\n'
	@awk -F '\t' '{ elapsed[$$3] += $$1; cpu[$$3] += $$2 } END { for (it in cpu) printf "%.1f\t%.1f\t%s\n", elapsed[it], cpu[it], it }' \
	    "$$WALPOST_TEST_TIMES" | sort -k2 -rn | sed -n 1,40p

##@ Builds and releases

build: ## the release binary, target/release/walpost
	$(CARGO) build --release --locked

docs: ## the manual as a book with search, target/book/index.html; checks its links and anchors
	$(INSTALL) book
	@packaging/book target/book

screenshots: ## retake the pictures of the web UI in docs/, after 9 minutes of load (LOAD_SECONDS=60)
	$(INSTALL) browser pngquant
	@$(TEST) --test it -- --ignored manual::screenshots::take
	pngquant --force --strip --nofs --ext .png docs/connector-*.png

image: ## the container image IMAGE, built with docker, podman or buildah (BUILDER=podman); TARGET=connect replaces Debezium's
	@docker/build $(IMAGE) $(TARGET:%=--target %)

manifests: ## regenerate kubernetes/walpost.yaml from the chart
	$(INSTALL) helm
	kubernetes/render >kubernetes/walpost.yaml

sbom: ## the software bill of materials, as CycloneDX: walpost.cdx.json
	@$(CARGO) cyclonedx --version 2>/dev/null | grep -qF "$(CYCLONEDX_VERSION)" || \
	    $(CARGO) install --quiet --locked --debug cargo-cyclonedx --version "$(CYCLONEDX_VERSION)"
	$(CARGO) cyclonedx --quiet --format json --target x86_64-unknown-linux-gnu --override-filename walpost.cdx

# OpenSSL embeds its build time, which would make the binary irreproducible.
release: export SOURCE_DATE_EPOCH = $(shell git log -1 --format=%ct)
release: ## archives and Debian packages for x86-64 and arm64, with the book, checksums and sbom, in dist/ (MACHINES=x86_64)
	$(INSTALL) zig book
	@# zig comes from PATH, because its Python package would start an interpreter for each of the C files.
	PATH="$$WALPOST_CACHE/drivers/zig/ziglang:$$PATH" "$$WALPOST_CACHE/drivers/zig/bin/cargo-zigbuild" zigbuild --profile dist --locked \
	    --target-dir target $(MACHINES:%=--target %-unknown-linux-gnu.$(GLIBC))
	packaging/release $(MACHINES:%=target/%-unknown-linux-gnu/dist/walpost)

##@ Setup

services-ci: ## install the dependencies of .ci/run
	$(INSTALL) $(FOR_EXTENDED) torture_kafka faketime book

services: services-ci ## install all test dependencies
	$(INSTALL) $(FOR_TESTS)

clean: ## remove build results; downloads in $WALPOST_CACHE stay
	$(CARGO) clean
