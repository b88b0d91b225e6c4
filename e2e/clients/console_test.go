package clients

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// TestConsoleInABrowser drives the web console in a browser. It enters names and message bodies that contain HTML, to
// check that the console escapes them. Any accessibility violation or browser error fails the test.
//
// To review the design, set LEASEMQ_SCREENSHOTS to a directory. The test then saves screenshots of every page there.
func TestConsoleInABrowser(t *testing.T) {
	tier.Integration(t)
	t.Parallel() // This test spends most of its time waiting.
	browse := consoleScript(t)
	const settings = `admin:
  tokens: [{ name: ann, role: admin, secret: token-of-the-admin }, { name: bob, role: monitor, secret: token-of-the-monitor }]
bridge: # nothing listens on the remote's port
  site: eu
  remotes:
    - name: us
      urls: ["amqp://127.0.0.1:1"]
      links: [{ name: audit, direction: out, queue: audit }, { name: work, direction: in, queue: "jobs.>", on_demand: true }]
sns:
  topics: [{ name: events, subscriptions: [{ queue: nowhere, filter_policy: '{"kind": ["<b>new</b>"]}' }, { url: "http://127.0.0.1:1/hook" }] }]
`
	const policies = `policies:
  - { match: dead, retention: 14d, tags: { team: billing } }
  - { match: "orders.>", apply_to: [queues], dead_letter: { queue: "DLQ.{queue}", max_receives: 7 } }
sns: { enabled: false }
`
	// The script needs the cluster last, so the cluster starts in the background.
	clusterPorts := filepath.Join(t.TempDir(), "ports.json")
	demo := harness.SpawnCommand(t, []string{
		os.Getenv(harness.BrokerVariable), "cluster", "demo", "--brokers", "3", "--data", t.TempDir(), "--ports-file", clusterPorts,
	})
	defer demo.Stop()
	secured := harness.StartNode(t, "--memory", "--config", writeConsoleConfig(t, settings))
	n := harness.StartNode(t, "--data", t.TempDir(), "--config", writeConsoleConfig(t, policies))
	browse(n, "http://"+secured.Admin, clusterPorts)
}

func TestConsoleManagesUsers(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := consoleScript(t)
	const settings = `users: [{ name: ann, password: password-of-ann }, { name: lamp-7, password: password-of-the-lamp }]
admin: { roles: { admin: [ann] } }
quotas: { connections: 100, retained_size: 64MiB }
policies: [{ match: "logs.>", retention: 1d }]
queues: { orders: {}, private: {} }
`
	browse(harness.StartNode(t, "--memory", "--config", writeConsoleConfig(t, settings)), "--users")
}

func TestConsoleShowsTheAdminLoginOfTheFirstUser(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := consoleScript(t)
	browse(harness.StartNode(t, "--memory"), "--first-user")
}

func TestConsoleShowsPayloadsAndKeepsStill(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := consoleScript(t)
	harness.NeedPackage(t, "rhea")
	const settings = `queues: { mixed: {}, dead: {}, work: { dead_letter: { queue: dead, max_receives: 5 } } }
topics: { bindings: [{ filter: devices/+/up, queue: mixed }] }
sns: { topics: [{ name: events, subscriptions: [{ queue: mixed }] }] }
`
	args := harness.WithAllProtocols("--data", t.TempDir(), "--config", writeConsoleConfig(t, settings))
	browse(harness.StartNode(t, args...), "--payloads")
}

func TestConsoleShowsWhereATopicMessageWent(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := consoleScript(t)
	const settings = `queues: { all: {}, large: {}, small: { max_message_size: 1KiB }, steps.fifo: {} }
topics: { bindings: [{ filter: jobs, queue: small }] }
sns:
  topics:
    - { name: events, subscriptions: [{ queue: all }, { queue: large, filter_policy: '{"size": ["large"]}' }] }
    - { name: steps.fifo, subscriptions: [{ queue: steps.fifo }] }
`
	browse(harness.StartNode(t, "--memory", "--config", writeConsoleConfig(t, settings)), "--routing")
}

func TestConsoleReplaysHistory(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := consoleScript(t)
	const settings = "queues: { orders: { dead_letter: { queue: dead, max_receives: 5 } }, dead: {}, other: {} }\n"
	browse(harness.StartNode(t, "--memory", "--config", writeConsoleConfig(t, settings)), "--history")
	browse(harness.StartNode(t, "--memory"), "--risky-replay")
}

func TestConsoleManagesSchedules(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := consoleScript(t)
	browse(harness.StartNode(t, "--memory"), "--schedules")
}

func TestConsoleFitsLongNames(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := consoleScript(t)
	const settings = `queues: { LONG: { dead_letter: { queue: LONG_dead, max_receives: 5 } }, LONG_dead: {} }
topics: { bindings: [{ filter: LONG/LONG, queue: LONG }] }
triggers: [{ queue: LONG, url: "http://LONG.invalid" }]
bridge:
  site: eu
  remotes: [{ name: us, urls: ["amqp://127.0.0.1:1"], links: [{ name: audit, direction: out, queue: LONG_dead }] }]
`
	long := strings.Repeat("long_name", 8)
	n := harness.StartNode(t, "--memory", "--config", writeConsoleConfig(t, strings.ReplaceAll(settings, "LONG", long)))
	harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: long, Expiry: 3600}).Subscribe(t, long+"/"+long, 1)
	browse(n, "--long-names")
}

func TestConsoleShowsShards(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	browse := consoleScript(t)
	c := harness.StartShards(t, 1)
	s, n := c.StartShard(), c.Shards[0].Standby().Node
	harness.CLI(t, n, "queue", "create", "pinned")
	harness.CLI(t, n, "queue", "create", "spread", "--shards", "all")
	browse(n, "--new-shard")
	s.Kill()
	browse(n, "--lost-shard")
}

// consoleScript returns a function that runs the browser script against the console of a node.
func consoleScript(t *testing.T) func(n *harness.Node, args ...string) {
	return browserScript(t, "console.mjs")
}

// browserScript is like consoleScript for any script.
func browserScript(t *testing.T, script string) func(n *harness.Node, args ...string) {
	node := harness.Program(t, "LEASEMQ_NODE", "node")
	chromium := os.Getenv("LEASEMQ_CHROMIUM")
	if chromium == "" {
		tier.Missing(t, "no browser found; set LEASEMQ_CHROMIUM")
	}
	harness.NeedPackage(t, "playwright-core")
	harness.NeedPackage(t, "axe-core")
	harness.HoldHostNetwork(t)
	return func(n *harness.Node, args ...string) {
		t.Helper()
		harness.RunScript(t, n, node, append([]string{filepath.Join("testdata", "js", script), chromium, "http://" + n.Admin}, args...)...)
	}
}

// writeConsoleConfig writes a configuration file and returns its path.
func writeConsoleConfig(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "broker.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}
