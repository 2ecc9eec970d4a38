# Benchmarks. bench/README.md describes them.

BENCH_RUN = $(if $(BASELINE),MILENA_BASELINE="$(BASELINE)") $(RELEASE)/milena-bench run $(if $(ALONE),--alone) \
	$(if $(ROUNDS),--rounds $(ROUNDS)) $(if $(PARTITIONS),--partitions "$(PARTITIONS)")

.PHONY: bench-build
bench-build: setup clients
	cargo build --release --locked -p milena-broker -p milena-bench $(if $(filter tools,$(ROWS)),-p milena-tools)

.PHONY: bench
bench: bench-build ## Milena against Apache Kafka, a table of ratios; ROWS="..." chooses, ALONE=1 leaves Kafka out, BASELINE=binary replaces it
	$(if $(filter mirror,$(ROWS)),@tests/kafka/install.sh ecosystem)
	$(BENCH_RUN) --rows "$(ROWS)"
	$(if $(ROWS),,$(BENCH_RUN) $(if $(ALONE)$(BASELINE),,--alone) --rows partitions)

.PHONY: link-order
link-order: bench-build ## regenerate the order of the broker's functions in release builds; needs perf and valgrind
	order=$$(python3 bench/link_order.py $(RELEASE)); echo "$$order" > packaging/link_order.ld

.PHONY: bench-failover
bench-failover: bench-build ## what clients notice when one of three brokers fails, beside Apache Kafka; as root: CASES="kill cut" ROUNDS=5 KAFKA_ROUNDS=2 ALONE=1
	$(RELEASE)/milena-bench failover --cases "$(CASES)" --rounds $(or $(ROUNDS),3) --kafka-rounds $(or $(KAFKA_ROUNDS),1) $(if $(ALONE),--alone)

.PHONY: bench-steps
bench-steps: ## the steps of produce and fetch: timed, and counted in instructions if valgrind is installed
	cargo bench --locked -p milena-bench --bench hot_paths
	@bench/instructions.sh

.PHONY: bench-pods
bench-pods: setup clients kubernetes images
	@hack/kubernetes/packages.sh xfsprogs
	helm upgrade --install milena charts/milena --namespace milena-system --create-namespace --wait

.PHONY: bench-rolls
bench-rolls: bench-pods ## what clients notice when brokers get a new image: COUNT=20
	python3 bench/pods/rolls.py $(or $(COUNT),20)

.PHONY: bench-silence
bench-silence: bench-pods ## what clients notice when a Kubernetes node freezes or is disconnected: COUNT=20
	python3 bench/pods/silence.py $(or $(COUNT),20) 60

.PHONY: bench-saturation
bench-saturation: bench-pods ## busy processors fence no broker: MINUTES=30
	python3 bench/pods/saturation.py $(or $(MINUTES),30)

.PHONY: bench-node-loss
bench-node-loss: bench-pods ## the time until a broker has its replicas again after the loss of its node and volume: COUNT=10
	python3 bench/pods/node_loss.py $(or $(COUNT),10) 20

.PHONY: bench-volumes
bench-volumes: bench-pods ## a volume grows to 20 times its size under load
	python3 bench/pods/growth.py

.PHONY: bench-incidents
bench-incidents: bench-pods ## the time until the status of a cluster names each incident
	python3 bench/pods/incidents.py

.PHONY: bench-operator
bench-operator: setup build ## what 10,000 topics and 200 clusters cost the operator: TOPICS=1000 CLUSTERS=20
	@hack/kubernetes/progress.py Kubernetes='hack/kubernetes/tools.sh all'
	MILENA_SCALE_TOPICS=$(or $(TOPICS),10000) MILENA_SCALE_CLUSTERS=$(or $(CLUSTERS),200) \
		MILENA_SCALE_IDLE=60 MILENA_DRIFT_INTERVAL=30 \
		MILENA_BROKER=$(RELEASE)/milena-broker MILENA_OPERATOR=$(RELEASE)/milena-operator \
		$(TEST) --test operator -- --nocapture scale::

.PHONY: bench-in-place
bench-in-place: setup build clients kafka-3.9 kafka-4.1 ## the longest client gap in a move to Milena and back, beside Kafka's own rolling restart
	MILENA_IN_PLACE_BENCH=1 MILENA_BROKER=$(RELEASE)/milena-broker MILENA=$(RELEASE)/milena \
		$(TEST) --test cluster -- --test-threads=1 --nocapture in_place::moves_
