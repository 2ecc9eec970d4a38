# All commands for developers and CI. `make help` lists the common ones, and `make help-all` all.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

CACHE := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/milena
export CARGO_TARGET_DIR ?= $(CACHE)/target
# The demo, the tests and the benchmarks install and delete operators, so they must never reach a cluster of the user.
export KUBECONFIG := $(CACHE)/kubernetes/run/kubeconfig
unexport $(filter HELM_KUBE%,$(.VARIABLES))
export PATH := $(CACHE)/kubernetes/bin:$(PATH)
# Without it, jemalloc's build generates full debug information.
export EXTRA_CFLAGS ?= -g0
RELEASE := $(CARGO_TARGET_DIR)/release
DEBUG := $(CARGO_TARGET_DIR)/debug
FUZZ_SECONDS ?= 600
# The number of Kubernetes nodes. Each has its own zone.
export NODES ?= 3

ifneq ($(shell hack/checkout.sh '$(CARGO_TARGET_DIR)' && echo ok),ok)
$(error cannot prepare the target directory $(CARGO_TARGET_DIR))
endif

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
# Tests that start Apache Kafka servers, whose JVMs are slow. Only `ci-full` runs them. A few others stay in `test`: they compare
# ACLs and random requests with Kafka, or are the only test of a client pitfall.
WITH_KAFKA := binary(quorum) | (binary(broker) | binary(cluster)) & test(apache_kafka)
# Only `ci-full` runs the tests in a module called `slow`.
SLOW := test(/\bslow::/)
# `test-object-storage` runs these tests, which start an S3 server or several JVMs.
WITH_S3 := test(/^(tiered|backup)::s3::/)
TIERED_CLIENTS := test(/^tiered::clients::/)
# `test-upgrade` runs this test, which needs the broker of a released commit.
UPGRADE := test(/^upgrade::/)
# By default glibc returns each large buffer to the kernel, which costs the model a third of its time.
KEEP_FREED_MEMORY := MALLOC_TRIM_THRESHOLD_=1000000000 MALLOC_MMAP_THRESHOLD_=1000000000 MALLOC_ARENA_MAX=1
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

.PHONY: test-programs test-tools
test-programs:
	$(TEST) --no-run
test-tools: kafka
	@hack/tool.sh cargo-nextest --version > /dev/null
	@hack/kubernetes/progress.py Kubernetes='hack/kubernetes/tools.sh all'
	@for suite in clients console monitoring; do tests/$$suite/install.sh; done

.PHONY: test-unit
test-unit: binaries ## unit tests, repository rules, public surface, golden vectors
	MILENA_MODEL_CASES=300 $(KEEP_FREED_MEMORY) $(NEXTEST) --lib --bins --test tidy --test reference --test surface --test fuzz -E 'not ($(SLOW))'
	$(NEXTEST) --exclude milena-tests --test '*'
	$(TEST) --test golden
	$(TEST) --doc
	cd examples/truck_gps && CGO_ENABLED=0 go test -trimpath ./...

# An optimised broker contains the Git commit. With a fixed one, a commit that changes no code does not rebuild the simulation.
sim test-sim test-sim-searches: export MILENA_COMMIT := simulation

# A search can need hundreds of seeds, so it uses the optimised build of `sim`.
.PHONY: test-sim
test-sim: ## a few seeds of the simulation, and its determinism
	cargo test --profile $(or $(SIM_PROFILE),test) --locked --manifest-path tests/sim/Cargo.toml -- --skip slow::

.PHONY: test-sim-searches
test-sim-searches: ## rare faults and pairs of features in the simulation, and injected bugs that it must find
	nice cargo test --release --locked --manifest-path tests/sim/Cargo.toml --test simulation -- --test-threads=1 slow::

.PHONY: test-broker
test-broker: kafka binaries ## crashes and hostile bytes against a broker process
	@tests/clients/install.sh
	$(NEXTEST) --test broker --test differential --test soak --test-threads=2 -E 'not ($(WITH_KAFKA) | $(SLOW))'

.PHONY: test-cluster
test-cluster: kafka binaries ## clusters of several processes
	@tests/clients/install.sh
	$(NEXTEST) --test cluster --test-threads=2 -E 'not ($(WITH_KAFKA) | $(WITH_S3) | $(TIERED_CLIENTS) | $(UPGRADE) | $(SLOW))'
	$(NEXTEST) --test disks --test-threads=1 -E 'not ($(SLOW))'
	$(NEXTEST) --test checker -E 'not test(/^mirror::/)'

.PHONY: test-kafka
test-kafka: kafka kafka-3.9 kafka-4.1 binaries ## clusters, quorums and data directories that Milena shares with Apache Kafka servers
	@tests/clients/install.sh
	$(NEXTEST) --test broker --test cluster --test quorum --test-threads=2 -E '$(WITH_KAFKA)'

.PHONY: test-object-storage
test-object-storage: kafka binaries ## tiered storage with real clients; tiering and backups on SeaweedFS, unless SKIP_S3=1
	@tests/clients/install.sh
	weed=$$(hack/weed.sh); $(NEXTEST) --test cluster --test-threads=2 -E '$(TIERED_CLIENTS)' $${weed:+-E '$(WITH_S3)'}

.PHONY: test-upgrade
test-upgrade: kafka binaries ## a cluster of a released commit upgrades and goes back under load; builds that commit from git
	@tests/clients/install.sh
	released=$$(hack/released.sh 086d483); MILENA_RELEASED_BROKER=$$released/milena-broker $(NEXTEST) --test cluster -E '$(UPGRADE)'

.PHONY: test-disks
test-disks: kafka binaries ## every way to lose a disk, as a table: TRIES=20 FLAVORS=kafka,milena CASES="older copy"
	MILENA_DISKS_TRIES=$(or $(TRIES),20) MILENA_DISKS_FLAVORS=$(or $(FLAVORS),milena) MILENA_DISKS_CASES='$(CASES)' \
		$(TEST) --test disks acknowledged -- --nocapture

.PHONY: checker
checker: kafka binaries ## faults on a cluster, and a verdict on the history of its clients: SEED=7 SECONDS=600 BROKERS=5
	@tests/clients/install.sh
	MILENA_CHECKER_SEED=$(or $(SEED),1) MILENA_CHECKER_SECONDS=$(or $(SECONDS),600) \
		MILENA_CHECKER_BROKERS=$(or $(BROKERS),3) MILENA_CHECKER_RATE=$(or $(RATE),200) \
		$(TEST) --test checker -- --test-threads=1 --nocapture

.PHONY: checker-broken
checker-broken: kafka ## deliberately faulty brokers, which the checker must detect: BROKEN="acks truncation votes guard reply stable"
	@tests/clients/install.sh
	tests/checker/broken.sh $(BROKEN)

# `nice` gives priority to tests with deadlines, which `ci-full` runs beside the simulation and the model.
SIM := nice cargo run --quiet --release --locked --manifest-path tests/sim/Cargo.toml --
.PHONY: sim
sim: ## whole clusters under a virtual clock, network and disk: SEED=7 for one, SEEDS=10000 for many, ARGS=--mistakes
	$(SIM) $(if $(SEED),one --seed $(SEED) --log,many --seeds $(or $(SEEDS),100) --from $(or $(FROM),1)) $(ARGS)

# nextest gives each test its own process. Threads would contend for the allocator and for arc-swap's global list.
.PHONY: model
model: ## random sequences on one replica, compared with a model: CASES=1000000 SEED=7
	MILENA_MODEL_CASES=$(or $(CASES),100000) MILENA_MODEL_SEED=$(or $(SEED),1) $(KEEP_FREED_MEMORY) \
		nice -n 19 hack/tool.sh cargo-nextest nextest run --locked --cargo-profile model --profile model \
		-p milena-broker --lib replica::registry::tests::model

.PHONY: mutants
mutants: ## changes to retention, cleaning, recovery and the aborted index that no test notices: ARGS="--shard 0/4"
	@hack/tool.sh cargo-nextest --version > /dev/null
	NEXTEST_PROFILE=mutants hack/tool.sh cargo-mutants mutants --in-place --config tests/mutants.toml \
		--package milena-storage --output $(CACHE) $(ARGS)

# With %c, a process writes its counters to a shared mapping, so a broker that a test kills counts too.
.PHONY: coverage
coverage: export RUSTC_WORKSPACE_WRAPPER := $(CURDIR)/hack/coverage/rustc.sh
coverage: export LLVM_PROFILE_FILE := $(CACHE)/coverage/%m%c.profraw
coverage: setup ## the lines of core, storage and server that the unit, broker, cluster and client tests run
	@command -v micromamba > /dev/null || { echo "micromamba is missing: it installs the LLVM tools for the report" >&2; exit 1; }
	$(call lanes,setup) 'binaries test-programs' test-tools
	rm -rf '$(CACHE)/coverage'
	$(call lanes,setup kafka binaries) 'test-unit test-cluster' 'test-broker test-clients'
	hack/coverage/report.py '$(CACHE)/coverage'

.PHONY: differential
differential: kafka binaries ## random requests to both brokers, responses compared: SEED=7 STEPS=20000
	MILENA_DIFFERENTIAL_SEED=$(or $(SEED),1) MILENA_DIFFERENTIAL_STEPS=$(or $(STEPS),5000) \
		$(TEST) --test differential -- --nocapture

.PHONY: quotas
quotas: kafka binaries ## the accuracy of each client quota: SECONDS=60
	MILENA_QUOTA_SECONDS=$(or $(SECONDS),60) \
		$(TEST) --test broker quotas::rates -- --test-threads=1 --nocapture

MEMORY_TEST = cargo build --release --locked -p milena-broker && MILENA_BROKER=$(RELEASE)/milena-broker \
	MILENA_MEMORY_MIB=$(or $(MIB),128) MILENA_MEMORY_SECONDS=$(or $(SECONDS),1200) MILENA_APIS='$(APIS)' \
	$(TEST) --test broker -- --test-threads=1 --nocapture
.PHONY: memory largest-requests
memory: ## an optimised broker in a small cgroup, under every kind of load; as root: MIB=128 SECONDS=1200
	$(MEMORY_TEST) memory::slow::
largest-requests: ## the time and memory of the largest requests of each API: MIB=128 APIS="Fetch Produce"
	$(MEMORY_TEST) largest::slow::

.PHONY: soak
soak: kafka binaries ## a long mixed workload with kills, acknowledged records compared at every start: SEED=7 SOAK_SECONDS=600
	@tests/clients/install.sh
	MILENA_SOAK_SEED=$(or $(SEED),1) MILENA_SOAK_SECONDS=$(or $(SOAK_SECONDS),600) \
		$(TEST) --test soak -- --nocapture

.PHONY: test-clients
test-clients: kafka binaries ## real clients of six families against a broker process
	@tests/clients/install.sh
	$(NEXTEST) --test clients --test tools --test-threads=2 -E 'not ($(SLOW))'

.PHONY: test-slow
test-slow: kafka binaries ## every way to lose or damage a disk, every form of security file, and slow tests of the tools
	@tests/clients/install.sh
	$(NEXTEST) --test tools --test broker --test cluster --test disks --test-threads=1 -E '$(SLOW)'

.PHONY: test-console
test-console: kafka binaries ## the console over HTTP and in Chromium; SCREENSHOTS=dir saves every page, PICTURE=file the manual's picture
	@tests/clients/install.sh
	@tests/console/install.sh
	PICTURE=$(abspath $(PICTURE)) SCREENSHOTS=$(abspath $(SCREENSHOTS)) $(NEXTEST) --test console --test-threads=3

.PHONY: test-docs
test-docs: binaries ## the shell examples of README.md, docs/user and the pages on object storage, as written
	unshare --net $$( ((EUID == 0)) || echo --map-root-user) bash -c 'ip link set lo up && tests/docs/run.py $(DEBUG)/milena'

.PHONY: test-monitoring
test-monitoring: binaries ## alerts, dashboards and lag, as Prometheus sees them
	@tests/monitoring/install.sh
	$(NEXTEST) --test monitoring --test-threads=1

LONG_STREAMS := streams_kills streams_groups
.PHONY: test-ecosystem
test-ecosystem: setup binaries ## Connect, Debezium, MirrorMaker 2, Streams, the calls of Kafdrop and KEDA, and the test suite of franz-go
	@tests/ecosystem/install.sh
	$(NEXTEST) --test ecosystem --test-threads=1 -- $(addprefix --skip ,$(LONG_STREAMS))

.PHONY: test-streams
test-streams: setup kafka binaries ## Kafka Streams counts exactly once during kills, scaling and a move from Kafka and back: KILLS=20
	@tests/kafka/install.sh ecosystem
	@tests/kafka/install.sh streams
	MILENA_STREAMS_KILLS=$(or $(KILLS),20) $(TEST) --test ecosystem -- --test-threads=1 --nocapture $(LONG_STREAMS)

.PHONY: test-packages
test-packages: binaries ## the unpacked image and the installed packages serve a record
	@hack/kubernetes/packages.sh busybox-static bash-static ca-certificates binutils
	@hack/kubernetes/progress.py Kubernetes='hack/kubernetes/tools.sh clients'
	tests/images/check.sh $(DEBUG)/milena
	tests/packages/check.sh $(DEBUG)/milena

.PHONY: test-scripts
test-scripts: ## the scripts remove and replace only what they created, on a simulated machine
	tests/scripts/run.py

.PHONY: test-operator
test-operator: kafka binaries ## the operator against a real API server
	@hack/kubernetes/progress.py Kubernetes='hack/kubernetes/tools.sh all'
	$(TEST) --test operator -- --test-threads=3 --skip slow::

.PHONY: test-operator-long
test-operator-long: binaries ## every change while the operator is killed, rejected or restored; every CRD field at its extremes
	@hack/kubernetes/progress.py Kubernetes='hack/kubernetes/tools.sh all'
	released=$$(hack/released.sh 086d483); MILENA_RELEASED_OPERATOR=$$released/milena-operator \
		$(TEST) --test operator -- --test-threads=3 --nocapture slow::

.PHONY: e2e
e2e: setup compile kafka kubernetes quick-images ## broker and operator as pods of the real Kubernetes
	$(TEST) --test e2e -- --test-threads=1 --nocapture $(E2E_FILTER)

.PHONY: kafka
kafka: ## the jars of Apache Kafka: its tools and serializers are the reference
	@tests/kafka/install.sh
	@tests/kafka/archive.sh

# Older releases, whose clusters the tests move to Milena and back.
.PHONY: kafka-3.9 kafka-4.1
kafka-3.9 kafka-4.1:
	@tests/kafka/install.sh $@
	@tests/kafka/archive.sh $@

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

BENCH_RUN = $(if $(BASELINE),MILENA_BASELINE="$(BASELINE)") $(RELEASE)/milena-bench run $(if $(ALONE),--alone) \
	$(if $(ROUNDS),--rounds $(ROUNDS)) $(if $(PARTITIONS),--partitions "$(PARTITIONS)")
BENCH_WITHOUT_KAFKA = $(BENCH_RUN) $(if $(ALONE)$(BASELINE),,--alone)

.PHONY: bench-build
bench-build: setup kafka
	@tests/clients/install.sh
	cargo build --release --locked -p milena-broker -p milena-bench

.PHONY: bench
bench: bench-build ## Milena against Apache Kafka, a table of ratios; ROWS="..." chooses, ALONE=1 leaves Kafka out, BASELINE=binary replaces it
	$(if $(filter mirror,$(ROWS)),@tests/kafka/install.sh ecosystem)
	$(BENCH_RUN) --rows "$(ROWS)"
	$(if $(ROWS),,$(BENCH_WITHOUT_KAFKA) --rows partitions)

.PHONY: link-order
link-order: bench-build ## regenerate the order of the broker's functions in release builds; needs perf and valgrind
	order=$$(python3 bench/link_order.py $(RELEASE)); echo "$$order" > packaging/link_order.ld

.PHONY: bench-disks
bench-disks: bench-build ## slow and frozen disks, beside Apache Kafka; as root
	$(BENCH_RUN) --rows "$(or $(ROWS),cold cold-tls frozen-dir frozen-metadata-dir frozen-broker frozen-controller)"

.PHONY: bench-scale
bench-scale: bench-build ## three brokers with many partitions, beside Apache Kafka: PARTITIONS="1000 10000"
	$(BENCH_RUN) --rows "$(or $(ROWS),active-partitions idle-partitions)"

.PHONY: bench-synced
bench-synced: bench-build ## a single replica with default settings, and three with flush.messages=1, beside Apache Kafka
	$(BENCH_RUN) --rows "single-replica synced"

.PHONY: bench-mirror
bench-mirror: bench-build ## the mirror beside MirrorMaker 2: rate, memory and lag; the times of promotion and failover
	@tests/kafka/install.sh ecosystem
	$(BENCH_RUN) --rows mirror

.PHONY: bench-object-storage
bench-object-storage: setup ## backup, restore and tiered reads with SeaweedFS, beside a cluster without a bucket: ROWS=bucket-restore
	cargo build --release --locked -p milena-broker -p milena-bench
	$(BENCH_RUN) --rows "$(or $(ROWS),$(addprefix bucket-,latency throughput risk restore cold replica))"

.PHONY: bench-failover
bench-failover: bench-build ## what clients notice when one of three brokers fails, beside Apache Kafka; as root: CASES="kill cut" ROUNDS=5 KAFKA_ROUNDS=2 ALONE=1
	$(RELEASE)/milena-bench failover --cases "$(CASES)" --rounds $(or $(ROUNDS),3) --kafka-rounds $(or $(KAFKA_ROUNDS),1) $(if $(ALONE),--alone)

.PHONY: bench-partitions
bench-partitions: ## what 10,000 partitions cost: descriptors, memory, idle CPU, both kinds of start
	cargo build --release --locked -p milena-broker -p milena-bench
	$(BENCH_WITHOUT_KAFKA) --rows partitions

.PHONY: bench-steps
bench-steps: ## the steps of produce and fetch: timed, and counted in instructions if valgrind is installed
	cargo bench --locked -p milena-bench --bench hot_paths
	@bench/instructions.sh

.PHONY: bench-tools
bench-tools: kafka ## what a call of a command-line tool costs, Kafka's and ours
	cargo build --release --locked -p milena-broker -p milena-tools -p milena-bench
	$(BENCH_RUN) --rows tools --fill 0

.PHONY: bench-rolls
bench-rolls: setup kafka kubernetes images ## what clients notice when brokers get a new image: COUNT=20
	@tests/clients/install.sh
	helm upgrade --install milena charts/milena --namespace milena-system --create-namespace --wait
	python3 bench/rolls.py $(or $(COUNT),20)

.PHONY: bench-operator
bench-operator: setup build ## what 10,000 topics and 200 clusters cost the operator: TOPICS=1000 CLUSTERS=20
	@hack/kubernetes/progress.py Kubernetes='hack/kubernetes/tools.sh all'
	MILENA_SCALE_TOPICS=$(or $(TOPICS),10000) MILENA_SCALE_CLUSTERS=$(or $(CLUSTERS),200) \
		MILENA_SCALE_IDLE=60 MILENA_DRIFT_INTERVAL=30 \
		MILENA_BROKER=$(RELEASE)/milena-broker MILENA_OPERATOR=$(RELEASE)/milena-operator \
		$(TEST) --test operator -- --nocapture scale::

.PHONY: bench-in-place
bench-in-place: setup build kafka kafka-3.9 kafka-4.1 ## the longest client gap in a move to Milena and back, beside Kafka's own rolling restart
	@tests/clients/install.sh
	MILENA_IN_PLACE_BENCH=1 MILENA_BROKER=$(RELEASE)/milena-broker MILENA=$(RELEASE)/milena \
		$(TEST) --test cluster -- --test-threads=1 --nocapture in_place::moves_

.PHONY: bench-start
bench-start: ## start-up time and idle memory of the broker
	cargo build --release --locked -p milena-broker -p milena-bench
	$(BENCH_WITHOUT_KAFKA) --rows "start idle" --fill 0

# Downloads run beside the compilation. Then two lanes of about the same length follow: the tests with pods mostly wait, so the tests
# that compute run beside them. `kubernetes-check` compares the whole machine, so it runs alone.
# Incremental compilation only slows down a build that happens once.
PREPARED := setup kafka compile binaries kubernetes quick-images
FIRST_LANE := e2e demo kubernetes-down test-cluster test-clients test-docs test-packages
.PHONY: ci
ci ci-full: export CARGO_INCREMENTAL := 0
ci: export E2E_FILTER := --skip slow::
ci: setup ## lint, test, e2e and demo; quick checks first
	$(call lanes,setup) 'lint-rust binaries' 'lint-other test-tools'
	$(call lanes,setup binaries) test-programs 'kubernetes quick-images'
	$(call lanes,$(PREPARED)) '$(FIRST_LANE)' '$(filter-out $(FIRST_LANE),$(TESTS))'
	$(MAKE) kubernetes-check

.PHONY: s3-server released-programs
s3-server:
	@hack/weed.sh
# Compiled first, because a build beside the tests makes them miss their deadlines.
released-programs:
	@hack/released.sh 086d483

# The first lane mostly waits, and the second runs JVMs. The operator's long tests and the checker start several clusters each, so
# they run alone. `ci` is last, because every push has passed it. It reuses the optimised simulation, which has the same checks.
WAITING_LANE := e2e kubernetes-down test-slow
JVM_LANE := test-kafka test-upgrade test-streams test-ecosystem test-object-storage
.PHONY: ci-processes
ci-processes:
	E2E_FILTER=slow:: $(call lanes,setup kafka binaries) '$(WAITING_LANE)' '$(JVM_LANE)'
	$(call lanes,setup kafka binaries) test-operator-long
	$(NEXTEST) --test checker -E 'test(/^mirror::/)'
	SIM_PROFILE=release $(MAKE) ci

# The simulation and the model use the processor time that the other tests leave. Their optimised builds have their own Cargo
# locks, and they bind no port. All cases of `make model` would add an hour of processor time, so the workflows run it separately.
.PHONY: ci-full
ci-full: s3-server setup ## everything: ci, Apache Kafka servers, the ecosystem, Streams under kills, and longer random runs
	$(call lanes,setup) 'binaries test-programs released-programs' 'test-tools kafka-3.9 kafka-4.1'
	SEEDS=500 CASES=10000 $(call lanes,setup kafka binaries) +ci-processes 'sim test-sim-searches' model

.PHONY: advisories
advisories: ## known vulnerabilities of the dependencies; downloads the RustSec database from GitHub
	hack/tool.sh cargo-deny --locked --log-level error check advisories
