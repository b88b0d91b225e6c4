// Package e2e documents the end-to-end tests, which live in one subpackage per topic.
//
// Package harness starts broker processes and provides protocol clients. Each broker listens on free ports and has its
// own data directory. A test package that uses harness.Main builds the broker binary once.
// With -short, such a package runs no tests.
//
// Cluster tests record the call time, return time and outcome of every operation on one monotonic clock. They
// check that history for:
//
//   - lost messages
//   - redelivery after deletion
//   - incorrect handling of receipt handles
//   - FIFO messages out of order
//   - two primaries in one epoch
//
// With -artifacts, go test keeps the history and node logs of a failed test.
//
// # Environment
//
// Defaults are in parentheses.
//
//   - CI=true: fail, rather than skip, tests that lack root or network namespaces
//   - LEASEMQ_BROKER: binary to test instead of building one
//   - LEASEMQ_KILLS: kills or faults per crash test (3 to 10, depending on the test)
//   - LEASEMQ_POLLS: concurrent long polls in the scale test (1,000)
//   - LEASEMQ_SOAK=1: run more iterations, and enable slow tests such as cluster disk faults
//   - LEASEMQ_SEED: seed for randomized tests, which log the seed they use
//   - LEASEMQ_TIER: the highest tier to run, which is basic, integration or slow; see package internal/testing/tier
//   - LEASEMQ_UPGRADE_FROM: revision, or absolute path of a binary, that upgrade tests start from (the latest release)
//   - LEASEMQ_PYTHON_OLD: interpreter with an old boto3 (/usr/bin/python3)
//   - LEASEMQ_PYTHON_NEW: interpreter with a new boto3 (.cache/venv/bin/python)
//   - LEASEMQ_PYTHON_STOMP: interpreter with stomp.py (/usr/bin/python3)
//   - LEASEMQ_PYTHON_MQTT: interpreter with paho-mqtt (/usr/bin/python3)
//   - LEASEMQ_MOSQUITTO_PUB, _SUB, _RR: Mosquitto clients (mosquitto_pub, mosquitto_sub, mosquitto_rr)
//   - LEASEMQ_RUBY: interpreter with the stomp gem (/usr/bin/ruby)
//   - LEASEMQ_AWS: the AWS CLI (.cache/venv/bin/aws)
//   - LEASEMQ_LAMBDA_RIE, _GO, _PYTHON: the Lambda emulator, the Go handler and the handlers' interpreter (in .cache/lambda)
//   - LEASEMQ_NODE: Node.js (node), which loads packages from e2e/node_modules
//   - LEASEMQ_CHROMIUM: headless or full Chromium (chromium-headless-shell)
package e2e
