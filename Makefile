# What people and CI run. `make` alone prints the targets.

GO          ?= go
VERSION     ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo devel)
REVISION    ?= $(shell git rev-parse HEAD 2>/dev/null)
LDFLAGS     := -s -w -X github.com/leasemq/broker/cmd/cli.version=$(VERSION) -X github.com/leasemq/broker/cmd/cli.revision=$(REVISION)
STATICCHECK := honnef.co/go/tools/cmd/staticcheck@v0.8.2
GOFUMPT     := mvdan.cc/gofumpt@v0.12.0
# Where Go sources are: what tools that walk folders must see, and no more.
SOURCES     := $(wildcard *.go) $(wildcard cluster cmd configs core e2e frontends internal plugins storage)
BENCH_TIME  ?= 10s

# All is compiled as a release is, static and trimmed, and each dependency once. The
# race detector alone needs a second way, with cgo; the tag has Pebble do without C there.
export CGO_ENABLED := 0
export GOFLAGS     := $(filter-out -trimpath -buildvcs=false,$(GOFLAGS)) -trimpath -buildvcs=false
RACE               := CGO_ENABLED=1 $(GO) test -race -tags pebblegozstd -vet=off -p 2 -parallel 4
# Tests that the race detector makes many times as slow, and finds nothing in: one
# thing after the other, again and again. They run without it.
UNRACED            := $(shell paste -sd '|' .ci/unraced)

.DEFAULT_GOAL := help

.PHONY: help
help: ## print the targets
	@awk -F ':.*## ' '/^[a-z]+:.*## / { printf "make %-12s %s\n", $$1, $$2 }' $(firstword $(MAKEFILE_LIST))

.PHONY: build
build: ## build bin/broker: static, no C compiler needed
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/broker ./cmd/broker

.PHONY: run
run: build ## build, then run a broker on ./data (ARGS='--memory' and the like add flags)
	./bin/broker serve $(ARGS)

.PHONY: lint
lint: build ## go vet, staticcheck, gofumpt
	$(GO) vet ./...
	$(GO) run $(STATICCHECK) ./...
	@found=$$($(GO) run $(GOFUMPT) -l $(SOURCES)) || exit 1; \
	if [ -n "$$found" ]; then echo "gofumpt would change:"; echo "$$found"; exit 1; fi

.PHONY: deps
deps: ## install what the tests need (Debian, Ubuntu): compiler, Node.js, Python and Ruby clients
	.ci/deps

.PHONY: test
test: ## run everything that a change must pass
	@$(MAKE) --no-print-directory -j 2 deps lint
	@$(MAKE) --no-print-directory -j 2 --output-sync ends histories raced models

# The end-to-end tests drive bin/broker from outside, and wait most of the time.
.PHONY: ends raced
ends:
	LEASEMQ_BROKER=$(CURDIR)/bin/broker .ci/with-clients $(GO) test -count=1 -vet=off -parallel 4 -timeout 15m ./e2e/...
raced:
	LEASEMQ_BROKER=$(CURDIR)/bin/broker $(RACE) -skip '^($(UNRACED))$$' -timeout 15m $$($(GO) list ./... | grep -v /e2e)

# What is too slow under the race detector, or has fewer runs there. In fake time one
# thing happens after the other: a second processor costs a quarter more, and gives nothing.
.PHONY: models histories
models:
	GOMAXPROCS=1 $(GO) test -count=1 -vet=off -timeout 15m -run '^($(UNRACED)|TestCrashModel|TestFanOutIsAllOrNothing)$$' ./core/... ./storage ./frontends/...
histories:
	GOMAXPROCS=1 $(GO) test -count=1 -vet=off -timeout 25m -run '^TestSimulatedHistories$$' ./cluster -sim.seeds 100000

.PHONY: bench
bench: build ## build bin/broker-bench and benchmark the core, SQS, STOMP and MQTT
	$(GO) build -o bin/broker-bench ./cmd/broker-bench
	./bin/broker-bench core --duration $(BENCH_TIME)
	for protocol in sqs stomp mqtt; do \
		./bin/broker-bench $$protocol --spawn --duration $(BENCH_TIME) || exit 1; \
	done

.PHONY: soak
soak: deps ## the long tests, some two hours: 200 kills, 300 faults of a cluster, random models, fuzzing (PARTS='core-model fuzz-core': those alone)
	.ci/soak $(PARTS)

.PHONY: conformance
conformance: deps build ## every SQS, STOMP and MQTT client of the tests, and the suites of stompjs and Paho
	.ci/with-clients $(GO) test -count=1 -v -timeout 30m ./e2e/clients -run 'Boto3|Celery|SDK|SQSConsumer|CommandLine|STOMPClient|MQTTClient'
	.ci/stompjs
	.ci/mqtt
