package jms

import (
	"bufio"
	"context"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// results runs a Java test program. It returns the result of each test by name: "ok" or a description of the failure.
func (p javaProgram) results(t *testing.T, args ...string) map[string]string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	cmd := p.command(ctx, args...)
	var log strings.Builder
	cmd.Stderr = &log
	out, err := cmd.Output()
	results := map[string]string{}
	for _, m := range regexp.MustCompile(`(?m)^RESULT (\S+) (.*)$`).FindAllStringSubmatch(string(out), -1) {
		results[m[1]] = m[2]
	}
	if err != nil || len(results) == 0 {
		t.Fatalf("java %q: %v\n%s\n%s", args, err, out, &log)
	}
	return results
}

// runSuite runs a Java test program and reports each of its tests as a subtest.
func (p javaProgram) runSuite(t *testing.T, args ...string) {
	t.Helper()
	for name, result := range p.results(t, args...) {
		t.Run(name, func(t *testing.T) {
			if result != "ok" {
				t.Error(result)
			}
		})
	}
}

// writeFile writes a temporary file and returns its path.
func writeFile(t *testing.T, name, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func brokerURL(n *harness.Node) string { return "tcp://" + n.Listeners["openwire"] }

// startReference starts ActiveMQ and returns its URL.
func startReference(t *testing.T) string {
	t.Helper()
	return startJavaBroker(t, "activemq", "Reference")
}

// startJavaBroker runs a class that starts ActiveMQ, and returns the first line that it prints.
func startJavaBroker(t *testing.T, set, class string) string {
	t.Helper()
	cmd := compile(t, set, class+".java").command(t.Context(), class, t.TempDir())
	log := new(harness.LogBuffer)
	cmd.Stderr = log
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	url, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		t.Fatalf("ActiveMQ did not start: %v\n%s", err, log)
	}
	return strings.TrimSpace(url)
}

func TestSmoke(t *testing.T) {
	tier.Integration(t)
	compile(t, "client5", "Suite.java", "Smoke.java").runSuite(t, "Suite", "Smoke", brokerURL(startBroker(t)))
}

// compileFeatures compiles the feature tests against one version of the client.
func compileFeatures(t *testing.T, client string) javaProgram {
	t.Helper()
	return compile(t, client, "Suite.java", "Messages.java", "Consumers.java", "Topics.java", "Failover.java",
		"Refusals.java", "Policies.java", "Secured.java", "Tools.java", "Interop.java")
}

// featuresConfig configures the queues of the Java tests that have the same names.
const featuresConfig = `
queues: {priority: {priority: true}, fullQueue: {max_messages: 1}}
policies:
  - {match: noPrefetch, prefetch: 0}
  - {match: ownDeadLetterQueue, dead_letter: {queue: "DLQ.{queue}", max_receives: 1}}
  - {match: discardIsCounted, dead_letter: {queue: "DLQ.{queue}", max_receives: 1, persistent_only: true}}
`

func TestFeatures(t *testing.T) {
	conformanceOnly(t)
	for _, client := range []string{"client5", "client6"} {
		t.Run(client, func(t *testing.T) {
			p := compileFeatures(t, client)
			config := writeFile(t, "broker.yaml", featuresConfig)
			for _, suite := range []string{"Messages", "Consumers", "Topics", "Failover", "Refusals", "Policies"} {
				t.Run(suite, func(t *testing.T) {
					t.Parallel()
					n := startBroker(t, "--config", config)
					p.runSuite(t, "-Dadmin="+n.Admin, "Suite", suite, brokerURL(n))
					n.RequireAlive()
				})
			}
			t.Run("Tools", func(t *testing.T) { p.runSuite(t, "Suite", "Tools", brokerURL(startBroker(t, "--advisory-enabled"))) })
			t.Run("Secured", func(t *testing.T) { testSecurity(t, p) })
			t.Run("Interop", func(t *testing.T) { testOtherProtocols(t, p) })
		})
	}
}

// TestFeaturesOnActiveMQ checks the feature tests themselves: they must expect what ActiveMQ does.
func TestFeaturesOnActiveMQ(t *testing.T) {
	conformanceOnly(t)
	p, url := compileFeatures(t, "client5"), startReference(t)
	for _, suite := range []string{"Messages", "Consumers", "Topics", "Failover", "Tools"} {
		t.Run(suite, func(t *testing.T) {
			t.Parallel()
			p.runSuite(t, "Suite", suite, url)
		})
	}
}

func TestJoram(t *testing.T) {
	conformanceOnly(t)
	// This test fails with every broker, because ActiveMQ's client accepts a list as a property value.
	const clientFailure = "MessagePropertyTest.testSetObjectProperty_2"
	p := compileJoram(t, "joram")
	for name, start := range map[string]func(*testing.T) string{
		"LeaseMQ":  func(t *testing.T) string { return brokerURL(startBroker(t)) },
		"ActiveMQ": startReference,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p.runJoram(t, start(t), clientFailure)
		})
	}
}

func compileJoram(t *testing.T, set string) javaProgram {
	t.Helper()
	p := compile(t, set, "Qpid.java", "Joram.java")
	p.classpath += string(os.PathListSeparator) + filepath.Join("testdata", "joram")
	return p
}

// runJoram runs the Joram suite. Only the named tests may fail.
func (p javaProgram) runJoram(t *testing.T, url string, mayFail ...string) {
	t.Helper()
	results, passed := p.results(t, "Joram", url), 0
	for test, result := range results {
		if result == "ok" {
			passed++
		} else if !slices.Contains(mayFail, test) {
			t.Errorf("%s: %s", test, result)
		}
	}
	t.Logf("%d of %d tests passed", passed, len(results))
	if len(results) != 196 {
		t.Errorf("ran %d tests, want 196", len(results))
	}
}
