# All commands for developers and CI. `make help` lists the common ones, and `make help-all` all.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

CACHE := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/milena
# Each checkout has its own, because Cargo compares only relative paths and modification times.
export CARGO_TARGET_DIR ?= $(CACHE)/target/$(firstword $(shell pwd -P | cksum))
# The demo, the tests and the benchmarks install and delete operators, so they must never reach a cluster of the user.
export KUBECONFIG := $(CACHE)/kubernetes/run/kubeconfig
unexport $(filter HELM_KUBE%,$(.VARIABLES))
export PATH := $(CACHE)/kubernetes/bin:$(PATH)
# Without it, jemalloc's build generates full debug information.
export EXTRA_CFLAGS ?= -g0
RELEASE := $(CARGO_TARGET_DIR)/release
DEBUG := $(CARGO_TARGET_DIR)/debug
FUZZ_SECONDS ?= 600
export PROPTEST_RNG_SEED ?= 1
# The number of Kubernetes nodes. Each has its own zone.
export NODES ?= 3

describe = grep -hE "^$(1):.*\#\#" $(MAKEFILE_LIST) | sed -E 's/:[^\#]*\#\# /\t/' | expand -t 22
.PHONY: help
help: ## this list
	@for target in run demo kubernetes-down check fmt lint test ci build images bench help-all; do $(call describe,$$target); done

.PHONY: help-all
help-all: ## all targets
	@$(call describe,[a-z0-9-]+)

# The example makes Cargo select the same features as `binaries`, so that the tests reuse this build.
.PHONY: run
run: ## one broker with its console, from a quick build; needs no root
	@for tool in cargo cc; do command -v $$tool > /dev/null || { echo "$$tool is missing: install Rust and a C compiler" >&2; exit 1; }; done
	cargo build --locked --workspace --bin milena --example configuration
	@hack/run.sh '$(DEBUG)/milena'

.PHONY: setup
setup: ## install the Debian packages that are missing
	@hack/setup.sh

.PHONY: build
build: ## release binaries of broker, operator and tools
	cargo build --release --locked -p milena-broker -p milena-operator -p milena-tools

# Tests and the demo run debug binaries, which compile quickly. Both commands select the same features, so that each library
# is compiled once: the whole workspace, with the dependencies of its tests, which `--examples` turns on.
BINARIES := cargo build --locked --workspace --bin milena --bin milena-broker --bin milena-operator --examples
# nextest gives each test its own process and a time limit. `cargo test` runs doc tests, tests that print a report, and suites
# whose tests share a fixture.
TEST := cargo test --locked --workspace
NEXTEST := hack/tool.sh cargo-nextest nextest run --locked --workspace

.PHONY: binaries
binaries:
	$(BINARIES)

.PHONY: fmt
fmt: ## format the Rust code
	cargo fmt --all

.PHONY: check
check: ## the inner loop: formatting, clippy, repository rules and unit tests
	cargo fmt --all --check
	cargo clippy --locked --workspace --all-targets -- -D warnings
	$(NEXTEST) --test tidy --lib --bins -- --skip registry::tests::model

# With Helm's longest release name, the names of Services and Jobs must stay within Kubernetes' limit of 63 characters.
# Go gets the same options here, in test-unit and for the test client, so that its libraries are compiled once for the three.
.PHONY: lint lint-rust lint-other
lint: lint-rust lint-other ## all linters, the repository rules, and the licences of the dependencies
	$(TEST) --test tidy --test reference
lint-rust:
	cargo fmt --all --check
	cargo clippy --locked --workspace --all-targets -- -D warnings
	cargo fmt --all --check --manifest-path tests/sim/Cargo.toml
	cargo clippy --locked --manifest-path tests/sim/Cargo.toml --workspace --all-targets -- -D warnings
lint-other:
	hack/kubernetes/progress.py Kubernetes='hack/kubernetes/tools.sh clients'
	hack/python.sh
	hack/tool.sh cargo-deny --locked --log-level error check licenses bans sources
	hack/tool.sh actionlint
	helm lint --strict --quiet charts/milena
	helm template charts/milena --set monitoring.alerts.enabled=true | grep 'expr: absent(milena_operator_leader == 1)$$'
	! helm template milena charts/milena --set uninstallGuard.enabled=false | grep '^kind: Job'
	! helm template "$$(printf 'r%.0s' {1..53})" charts/milena | grep -E '^  name: .{64}'
	cd examples/truck_gps && CGO_ENABLED=0 go vet -trimpath ./...
	"$$(go env GOROOT)/bin/gofmt" -d tests/ecosystem/keda

TESTS := test-unit test-sim test-broker test-cluster test-clients test-console test-docs test-monitoring test-packages test-scripts test-operator
# These targets bind Kafka's fixed ports, so they must be in one lane.
FIXED_PORTS := test-broker test-operator test-operator-long
# Runs lists of targets in parallel. The argument lists the prerequisites that are already made.
lanes = hack/lanes.py '$(MAKE) --no-print-directory $(addprefix --old-file=,$(1))' '$(FIXED_PORTS)'
FIRST_TEST_LANE := test-unit test-sim test-cluster test-monitoring
.PHONY: test
test: setup ## the tests that every commit must pass; they need no pods
	$(call lanes,setup) 'binaries test-programs' test-tools
	$(call lanes,setup kafka binaries) '$(FIRST_TEST_LANE)' '$(filter-out $(FIRST_TEST_LANE),$(TESTS))'

.PHONY: docs
docs: ## regenerate the reference pages of the configuration keys and the CRDs
	cargo run --quiet --locked -p milena-core --example configuration > docs/reference/configuration.md.new
	mv docs/reference/configuration.md.new docs/reference/configuration.md
	MILENA_WRITE_DOCS=1 $(TEST) --test reference crd_reference

.PHONY: surface
surface: binaries ## write the snapshot of the public surface again, after an addition
	MILENA_WRITE_SURFACE=1 $(TEST) --bin milena-operator --test surface are_unchanged

.PHONY: golden
golden: kafka ## regenerate the golden vectors and Kafka's verdicts on its keys
	tests/golden/regenerate.sh
	tests/reference/regenerate.sh

.PHONY: security-verdicts
security-verdicts: kafka ## record Kafka's verdicts on certificates, stores, JAAS, JWKS and config providers: ROWS=stores/JKS
	tests/broker/security_files/run.py --record $(CACHE)/kafka/libs '$(ROWS)'

.PHONY: fuzz
fuzz: ## fuzz every target in turn, FUZZ_SECONDS=600 in all, on one core
	@tests/fuzz/run.sh $(FUZZ_SECONDS) $(TARGET)

.PHONY: crds
crds: ## regenerate crds/ and the chart's copies
	cargo run --locked -p milena-operator -- crds --write crds
	cp crds/*.yaml charts/milena/files/crds/

# Builds Milena and Kubernetes in parallel, because each build has phases that use only one core.
.PHONY: compile
compile:
	@hack/toolchains.sh
	@hack/kubernetes/packages.sh
	@hack/kubernetes/progress.py Milena='$(BINARIES)' Kubernetes=hack/kubernetes/tools.sh

.PHONY: kubernetes
kubernetes: ## a real Kubernetes: kind if Docker is available, otherwise host processes
	@hack/kubernetes/up.sh

.PHONY: kubernetes-down
kubernetes-down: ## remove everything that `make kubernetes` made
	@hack/kubernetes/down.sh

.PHONY: kubernetes-check
kubernetes-check: setup ## take the cluster down; prove that the native one leaves the machine as it was
	@if docker info > /dev/null 2>&1; then hack/kubernetes/down.sh; else hack/kubernetes/check_down.sh; fi

.PHONY: images
images: build ## optimised images of broker, operator and example, as archives, and loaded into a cluster that runs
	@hack/kubernetes/images.sh $(RELEASE) $(CACHE)/images all

.PHONY: package
package: build ## for machines without Kubernetes: a tar file and a Debian package, and the chart, into ./dist
	@hack/kubernetes/packages.sh binutils
	packaging/linux/build.sh $(RELEASE)/milena dist
	@hack/kubernetes/progress.py Kubernetes='hack/kubernetes/tools.sh clients'
	helm package charts/milena --destination dist

.PHONY: publish
publish: package images ## push the images and the chart: REGISTRY=registry.example.com/milena
	packaging/publish.sh dist $(CACHE)/images '$(REGISTRY)'

# The release workflow passes the name of its tag as TAG.
.PHONY: check-tag
check-tag:
	@grep -qxF "version = \"$${TAG#v}\"" Cargo.toml || { echo "the tag $$TAG differs from the version in Cargo.toml" >&2; exit 1; }

# The same images of the binaries that the tests run.
.PHONY: quick-images
quick-images: binaries
	@hack/kubernetes/images.sh $(DEBUG) $(CACHE)/kubernetes/images

.PHONY: demo
demo: compile kubernetes quick-images ## an example application, from kubectl apply to consumed records
	@hack/kubernetes/demo.sh

.PHONY: advisories
advisories: ## known vulnerabilities of the dependencies; downloads the RustSec database from GitHub
	hack/tool.sh cargo-deny --locked --log-level error check advisories

include hack/make/suites.mk hack/make/bench.mk hack/make/ci.mk
