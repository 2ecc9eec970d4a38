# The order in which CI runs the targets, and their lanes.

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
	@hack/released.sh 0a3629c5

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
	SEEDS=500 CASES=10000 $(call lanes,setup kafka binaries) +ci-processes 'sim test-sim-searches' 'model balance-model'
