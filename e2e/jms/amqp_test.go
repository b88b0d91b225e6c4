package jms

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

const amqpKills = 10

// startAMQPBroker is like startBroker, and also serves AMQP.
func startAMQPBroker(t *testing.T, args ...string) *harness.Node {
	t.Helper()
	return harness.StartNode(t, append([]string{
		"--frontends", "sqs,stomp,mqtt,openwire,amqp", "--openwire-listen", "127.0.0.1:0", "--amqp-listen", "127.0.0.1:0", "--data", t.TempDir(),
	}, args...)...)
}

func amqpURL(n *harness.Node) string { return "amqp://" + n.Listeners["amqp"] }

func TestAMQPJoram(t *testing.T) {
	conformanceOnly(t)
	t.Parallel() // The suite spends most of its time waiting.
	compileJoram(t, "qpid1").runJoram(t, amqpURL(startAMQPBroker(t)))
}

func TestAMQPFeatures(t *testing.T) {
	conformanceOnly(t)
	for _, client := range []string{"qpid1", "qpid2"} {
		t.Run(client, func(t *testing.T) {
			n := startAMQPBroker(t, "--config", writeFile(t, "broker.yaml", featuresConfig))
			harness.CLI(t, n, "queue", "create", "brokerRetries", "--redelivery-delay", "10ms", "--redelivery-multiplier", "5",
				"--dead-letter-queue", "retried", "--dead-letter-max-receives", "4")
			sender := harness.DialSTOMP(t, n.STOMP)
			for _, body := range []string{"\xac\xed\x00\x05t\x00\x01x", "text"} { // the first is the serialized string "x"
				sender.Must(t, "SEND", body, "destination", "/queue/serializedContentType",
					"content-type", "application/x-java-serialized-object", "x-opt-jms-msg-type", "1")
			}
			compile(t, client, "Suite.java", "AMQP.java").runSuite(t, "-Damqp="+amqpURL(n), "-Dadmin="+n.Admin, "Suite", "AMQP", brokerURL(n))
			n.RequireAlive()
		})
	}
}

// TestAMQPSurvivesFailovers kills the primary repeatedly under a transacted Spring listener and synchronous senders. No
// acknowledged send may be lost. Duplicates are allowed, because Qpid JMS repeats a send whose outcome it does not know.
func TestAMQPSurvivesFailovers(t *testing.T) {
	conformanceOnly(t)
	program := compile(t, "qpid2", "Qpid.java", "SpringApplication.java")
	brokers := startCluster(t)
	awaitPrimary(t, brokers)
	app := startSpring(t, program, fmt.Sprintf("failover:(%s,%s)?failover.maxReconnectDelay=500", amqpURL(brokers[0].Node), amqpURL(brokers[1].Node)))
	primary := app.killPrimaries(t, brokers, amqpKills)
	app.stop(t, primary)

	ledger := drain(t, primary, "ledger")
	var lost []string
	var duplicates int
	for body := range app.bodies["sent"] {
		copies := ledger[body] + app.bodies["received"][body]
		duplicates += max(copies-1, 0)
		if copies == 0 {
			lost = append(lost, body)
		}
	}
	if len(lost) > 0 {
		t.Errorf("%d messages were lost, including %q", len(lost), lost[:min(len(lost), 10)])
	}
	t.Logf("%d messages, %d duplicates", len(app.bodies["sent"]), duplicates)
}

// TestAMQPGuide runs the first example in each language from docs/build/amqp.md.
func TestAMQPGuide(t *testing.T) {
	conformanceOnly(t)
	page, err := os.ReadFile("../../docs/build/amqp.md")
	must(t, err)
	for language, command := range map[string]func(ctx context.Context, t *testing.T, code string) *exec.Cmd{
		"java": func(ctx context.Context, t *testing.T, code string) *exec.Cmd {
			return compile(t, "qpid2", "Qpid.java").command(ctx, writeFile(t, "Hello.java", code))
		},
		"python": func(ctx context.Context, t *testing.T, code string) *exec.Cmd {
			return exec.CommandContext(ctx, harness.Program(t, "LEASEMQ_PYTHON_AMQP", "/usr/bin/python3"), "-c", code)
		},
		"js": func(ctx context.Context, t *testing.T, code string) *exec.Cmd {
			harness.NeedPackage(t, "rhea")
			return exec.CommandContext(ctx, harness.Program(t, "LEASEMQ_NODE", "node"), "--input-type=module", "-e", code)
		},
	} {
		t.Run(language, func(t *testing.T) {
			block := regexp.MustCompile("(?s)```" + language + "\n(.*?)```").FindSubmatch(page)
			if block == nil {
				t.Fatal("the page has no example")
			}
			n := startAMQPBroker(t)
			_, port, _ := strings.Cut(n.Listeners["amqp"], ":")
			ctx, cancel := context.WithTimeout(t.Context(), harness.StartTimeout)
			defer cancel()
			cmd := command(ctx, t, strings.ReplaceAll(string(block[1]), "5672", port))
			cmd.Stderr = t.Output()
			if out, err := cmd.Output(); err != nil || string(out) != "hello\n" {
				t.Fatalf("got %q, error %v; want hello", out, err)
			}
			await(t, "the acknowledgement", func() bool { return queueStats(t, n, "jobs") == storedCounts{Enqueued: 1} })
		})
	}
}
