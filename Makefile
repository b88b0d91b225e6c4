# Run `make` without arguments to list the targets.

GO          ?= go
VERSION     ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo devel)
REVISION    ?= $(shell git rev-parse HEAD 2>/dev/null)
LDFLAGS     := -s -w -X github.com/leasemq/broker/cmd/cli.version=$(VERSION) -X github.com/leasemq/broker/cmd/cli.revision=$(REVISION)
STATICCHECK := honnef.co/go/tools/cmd/staticcheck@v0.8.2
GOFUMPT     := mvdan.cc/gofumpt@v0.12.0
GOVULNCHECK := golang.org/x/vuln/cmd/govulncheck@v1.11.0
# Paths that gofumpt checks.
SOURCES     := $(wildcard *.go) $(wildcard cluster cmd configs core docs e2e frontends internal node plugins storage)
BENCH_TIME  ?= 10s
# "make guides" stops a node, so it takes these only from the command line, never from the environment.
ENGINE      :=
CLUSTER     :=
NODES       :=

# Every target uses the release flags (static, trimmed paths), so dependencies are compiled once. Only the
# race detector needs cgo; the pebblegozstd tag keeps Pebble on its pure Go compressor in that build.
export CGO_ENABLED := 0
export GOFLAGS     := $(filter-out -trimpath -buildvcs=false,$(GOFLAGS)) -trimpath -buildvcs=false
RACE               := CGO_ENABLED=1 GORACE=atexit_sleep_ms=0 $(GO) test -race -tags pebblegozstd -vet=off -p 2 -parallel 4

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

.PHONY: docs
docs: ## build the documentation site into bin/docs (needs npm)
	.ci/docs

.PHONY: run
run: build ## build, then run a broker on ./data (add flags with ARGS='--memory')
	./bin/broker serve $(ARGS)

# The OpenAPI document comes first, because e2e/lint reads it.
.PHONY: generate
generate: ## update the OpenAPI document, the CLI, configuration and metrics references, and the lists of stable interfaces
	$(GO) generate ./frontends/admin
	$(GO) test -vet=off ./cmd/cli -run Reference -update
	$(GO) test -vet=off ./cluster/router -run TestLink -update
	$(GO) test -vet=off ./e2e/lint -update

.PHONY: lint
lint: build ## go vet, staticcheck, gofumpt and the rules in e2e/lint
	$(GO) vet ./...
	$(GO) run $(STATICCHECK) ./...
	@found=$$($(GO) run $(GOFUMPT) -l $(SOURCES)) || exit 1; \
	if [ -n "$$found" ]; then echo "gofumpt would change:"; echo "$$found"; exit 1; fi
	$(GO) test -count=1 -vet=off ./e2e/lint

.PHONY: vulncheck
vulncheck: ## fail if the code can reach a known vulnerability (needs vuln.go.dev; add flags with ARGS)
	$(GO) run $(GOVULNCHECK) $(ARGS) ./...

# Each test declares which of the following targets runs it; see package internal/testing/tier.
lint test integration-go race conformance: export LEASEMQ_BROKER := $(CURDIR)/bin/broker

# Many tests wait for other processes, so more of them run at once than a small machine has cores.
TEST_FLAGS := -count=1 -vet=off -p 4 -parallel 4

.PHONY: test
test: build ## run the quick tests of every package; needs only Go
	LEASEMQ_TIER=basic $(GO) test $(TEST_FLAGS) ./...

.PHONY: deps
deps: ## list and install what "make integration" needs (Debian, Ubuntu): databases, a browser, third-party clients
	.ci/deps

.PHONY: integration integration-go integration-race
integration: deps build docs ## install other clients, databases and a browser, and run the tests that need them, root or more time
	@$(MAKE) --no-print-directory integration-go
	@$(MAKE) --no-print-directory integration-race

integration-go:
	LEASEMQ_TIER=integration .ci/tier Integration $(TEST_FLAGS)

# The race detector slows tests about tenfold. "make integration" therefore uses it only on the packages that carry
# messages concurrently, and leaves out their slowest tests. "make race" covers the rest.
RACED := ./core ./core/budget ./frontends/push ./frontends/amqp ./frontends/mqtt ./frontends/openwire ./frontends/stomp \
	./frontends/bridge ./cluster ./cluster/relay ./cluster/internal/raftlog
integration-race:
	LEASEMQ_TIER=integration $(RACE) -count=1 -short -timeout 45m $(RACED)

.PHONY: race
race: deps build ## run the tests of every package with the race detector (about an hour)
	LEASEMQ_TIER=slow $(RACE) -count=1 -timeout 1h $$($(GO) list ./... | grep -v /e2e) ./e2e/bench

.PHONY: bench
bench: build ## build bin/broker-bench and benchmark the core, SQS, STOMP and MQTT
	$(GO) build -o bin/broker-bench ./e2e/bench
	./bin/broker-bench core --duration $(BENCH_TIME)
	for protocol in sqs stomp mqtt; do \
		./bin/broker-bench $$protocol --spawn --duration $(BENCH_TIME) || exit 1; \
	done

.PHONY: compare
compare: build ## install other brokers, benchmark them and update the results in the documentation (add flags with ARGS)
	.ci/compare
	$(GO) build -o bin/broker-bench ./e2e/bench
	ulimit -n 16384 && ./bin/broker-bench compare --update $(ARGS)

.PHONY: regression
regression: build ## fail if a workload is over 5% slower than with the binary BASELINE (add flags with ARGS)
	$(if $(BASELINE),,$(error set BASELINE to the broker binary of an earlier release))
	$(GO) build -o bin/broker-bench ./e2e/bench
	ulimit -n 16384 && ./bin/broker-bench compare --baseline '$(BASELINE)' $(ARGS)

.PHONY: soak
soak: deps docs ## run the long crash, fault and fuzz tests (over two hours; select with PARTS='core-model fuzz-core')
	.ci/soak $(PARTS)

.PHONY: conformance
conformance: deps build ## test with third-party clients and suites, and compare with other brokers
	.ci/jars client6 qpid2 spring-aws
	LEASEMQ_TIER=integration LEASEMQ_DEAD_LETTERS=100000 .ci/with-clients $(GO) test -count=1 -v -timeout 30m ./e2e/clients
	.ci/servers bindfs btrfs-progs e2fsprogs nginx xfsprogs
	.ci/workers
	.ci/lambda
	.ci/keycloak
	.ci/tier Slow -p 1
	LEASEMQ_ENTRY_SHARD=0 .ci/tier AcrossShards -parallel 1
	LEASEMQ_ENTRY_SHARD=1 .ci/tier AcrossShards -parallel 1
	.ci/opentofu
	.ci/mysql
	.ci/stompjs
	.ci/mqtt
	.ci/node-red
	.ci/jms
	.ci/monitoring
	.ci/servers activemq mosquitto rabbitmq-server
	.ci/jars scheduler
	LEASEMQ_TIER=slow LEASEMQ_DIFFERENTIAL=1 $(GO) test -count=1 -timeout 30m ./e2e/differential
	LEASEMQ_TIER=integration LEASEMQ_CONFORMANCE=1 $(GO) test -count=1 ./frontends/bridge
	.ci/bridge
	.ci/32-bit
	.ci/deploy

.PHONY: guides
guides: ## run the Docker and Kubernetes guides on the engine ENGINE and the cluster CLUSTER (add go test flags with ARGS)
	@.ci/guides '$(ENGINE)' '$(CLUSTER)' '$(NODES)' $(ARGS)
