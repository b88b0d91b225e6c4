# Run `make` without arguments to list the targets.

GO          ?= go
VERSION     ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo devel)
REVISION    ?= $(shell git rev-parse HEAD 2>/dev/null)
LDFLAGS     := -s -w -X github.com/leasemq/broker/cmd/cli.version=$(VERSION) -X github.com/leasemq/broker/cmd/cli.revision=$(REVISION)
STATICCHECK := honnef.co/go/tools/cmd/staticcheck@v0.8.2
GOFUMPT     := mvdan.cc/gofumpt@v0.12.0
# Paths that gofumpt checks.
SOURCES     := $(wildcard *.go) $(wildcard cluster cmd configs core e2e frontends internal plugins storage)
BENCH_TIME  ?= 10s

# Every target uses the release flags (static, trimmed paths), so dependencies are compiled once. Only the
# race detector needs cgo; the pebblegozstd tag keeps Pebble on its pure Go compressor in that build.
export CGO_ENABLED := 0
export GOFLAGS     := $(filter-out -trimpath -buildvcs=false,$(GOFLAGS)) -trimpath -buildvcs=false
RACE               := CGO_ENABLED=1 GORACE=atexit_sleep_ms=0 $(GO) test -race -tags pebblegozstd -vet=off -p 2 -parallel 4
# Tests that run without the race detector: long sequential tests, and tests that count allocations exactly.
UNRACED            := $(shell paste -sd '|' .ci/unraced)
# Slow end-to-end tests that "make conformance" runs instead of "make test".
CONFORMANCE_ONLY   := $(shell paste -sd '|' .ci/conformance-only)

.DEFAULT_GOAL := help

.PHONY: help
help: ## print the targets
	@awk -F ':.*## ' '/^[a-z]+:.*## / { printf "make %-12s %s\n", $$1, $$2 }' $(firstword $(MAKEFILE_LIST))

.PHONY: build
build: ## build bin/broker: static, no C compiler needed
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/broker ./cmd/broker

.PHONY: release
release: build ## build archives, deb and rpm packages and checksums into dist/
	.ci/release

.PHONY: run
run: build ## build, then run a broker on ./data (add flags with ARGS='--memory')
	./bin/broker serve $(ARGS)

.PHONY: lint
lint: build ## go vet, staticcheck, gofumpt
	$(GO) vet ./...
	$(GO) run $(STATICCHECK) ./...
	@found=$$($(GO) run $(GOFUMPT) -l $(SOURCES)) || exit 1; \
	if [ -n "$$found" ]; then echo "gofumpt would change:"; echo "$$found"; exit 1; fi

.PHONY: deps
deps: ## install test dependencies (Debian, Ubuntu): compiler, PostgreSQL, MariaDB, Node.js, Java, Python and Ruby clients
	.ci/deps

.PHONY: test
test: ## install test dependencies, then run the linters and all tests
	@$(MAKE) --no-print-directory -j 2 deps lint
	@$(MAKE) --no-print-directory -j 2 --output-sync test-e2e test-models test-unit test-race

# The end-to-end tests mostly wait, so they run alongside the CPU-bound targets.
.PHONY: test-e2e test-models test-race test-unit
test-e2e:
	LEASEMQ_BROKER=$(CURDIR)/bin/broker .ci/with-clients $(GO) test -count=1 -vet=off -p 2 -parallel 4 -timeout 30m \
		-skip '^($(CONFORMANCE_ONLY))$$' ./e2e/...

# The cluster packages depend on real time, so they come last, when the heaviest end-to-end tests are over.
PACKAGES := . ./core/... ./frontends/... ./storage/... ./configs/... ./plugins/... ./cmd/... ./internal/... ./cluster/...
test-unit:
	LEASEMQ_BROKER=$(CURDIR)/bin/broker $(GO) test -count=1 -vet=off -p 2 -parallel 4 -skip '^($(MODELS))$$' -timeout 15m $(PACKAGES)

# The race detector slows tests about tenfold. "make test" therefore uses it only on the packages that carry messages
# concurrently, and leaves out their slowest tests. "make race" covers the rest.
RACED     := ./core ./frontends/amqp ./frontends/mqtt ./frontends/openwire ./frontends/push ./frontends/stomp ./plugins/bridge ./cluster ./cluster/relay
SLOW_RACE := TestScripts|Test.*ThroughAnotherShard|TestCrashModel|TestFanOutIsAllOrNothing|TestSimulatedHistories
test-race:
	$(RACE) -count=1 -short -skip '^($(UNRACED)|$(SLOW_RACE))$$' -timeout 15m $(RACED)

.PHONY: race
race: deps build ## run the tests of every package with the race detector (about 15 minutes)
	LEASEMQ_BROKER=$(CURDIR)/bin/broker $(RACE) -count=1 -skip '^($(UNRACED))$$' -timeout 30m $(PACKAGES)

# Long sequential tests. They use fake time and are fastest on one processor.
MODELS := $(UNRACED)|TestCrashModel|TestFanOutIsAllOrNothing|TestSimulatedHistories
# Linking a test binary takes seconds, so only the packages that contain these tests are named.
MODEL_PACKAGES = $(sort $(dir $(shell grep -rlwE --include='*_test.go' --exclude-dir=e2e '^func ($(MODELS))' $(addprefix ./,$(SOURCES)))))
test-models:
	GOMAXPROCS=1 GOGC=400 $(GO) test -count=1 -vet=off -timeout 30m -run '^($(MODELS))$$' $(MODEL_PACKAGES)

.PHONY: bench
bench: build ## build bin/broker-bench and benchmark the core, SQS, STOMP and MQTT
	$(GO) build -o bin/broker-bench ./cmd/broker-bench
	./bin/broker-bench core --duration $(BENCH_TIME)
	for protocol in sqs stomp mqtt; do \
		./bin/broker-bench $$protocol --spawn --duration $(BENCH_TIME) || exit 1; \
	done

.PHONY: compare
compare: build ## install other brokers, benchmark them and update the results in the documentation (add flags with ARGS)
	.ci/compare
	$(GO) build -o bin/broker-bench ./cmd/broker-bench
	ulimit -n 16384 && ./bin/broker-bench compare --update $(ARGS)

.PHONY: soak
soak: deps ## run the long crash, fault and fuzz tests (over two hours; select with PARTS='core-model fuzz-core')
	.ci/soak $(PARTS)

.PHONY: conformance
conformance: deps build ## test with third-party clients and suites, and compare with other brokers
	.ci/jars spring-aws
	.ci/with-clients $(GO) test -count=1 -v -timeout 30m ./e2e/clients -run 'Boto3|Celery|SDK|SQSConsumer|(AWS|Signed)CommandLine|STOMPClient|MQTTClient'
	for shard in 0 1; do \
		LEASEMQ_ENTRY_SHARD=$$shard .ci/with-clients $(GO) test -count=1 -parallel 1 -timeout 30m ./e2e/clients \
			-run 'Boto3|Celery|SDK|SQSConsumer|(AWS|Signed)CommandLine|STOMPClient' -skip ElasticMQ || exit 1; \
	done
	LEASEMQ_BROKER=$(CURDIR)/bin/broker .ci/with-clients $(GO) test -count=1 -p 1 -timeout 30m -run '^($(CONFORMANCE_ONLY))$$' \
		-skip 'Celery|AWSCommandLine|SNSBoto3|SNSJavaScriptSDK' ./e2e/clients ./e2e/cluster ./e2e/combinations ./e2e/crossprotocol ./e2e/durability
	LEASEMQ_BROKER=$(CURDIR)/bin/broker LEASEMQ_DEAD_LETTERS=100000 .ci/with-clients $(GO) test -count=1 -timeout 30m \
		-run '^(TestCLIRedrivesOneOfManyDeadLetters|TestConsoleInABrowser)$$' ./e2e/clients
	LEASEMQ_BROKER=$(CURDIR)/bin/broker .ci/opentofu
	.ci/mysql
	.ci/stompjs
	.ci/mqtt
	.ci/jms
	.ci/monitoring
	.ci/servers activemq mosquitto rabbitmq-server
	LEASEMQ_DIFFERENTIAL=1 $(GO) test -count=1 -timeout 30m ./e2e/differential
	LEASEMQ_CONFORMANCE=1 $(GO) test -count=1 -run 'SilentRemote|KeepsItsQueues' ./plugins/bridge
	LEASEMQ_BROKER=$(CURDIR)/bin/broker .ci/bridge
	.ci/deploy
