package differential

import (
	"cmp"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/servers"
	"github.com/leasemq/broker/internal/testing/tier"
)

const schedulerHeading = "ActiveMQ's scheduler"

// quickJVM holds flags that make a JVM start sooner.
var quickJVM = []string{"-Xmx400m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"}

// schedulerResults maps a scenario and a protocol to the result.
type schedulerResults map[string]map[string]string

// TestScheduler runs the scenarios in testdata/scheduler.txt against ActiveMQ and LeaseMQ, with ActiveMQ's Java client,
// a STOMP client and Qpid JMS. The differences page must list exactly those on which the brokers disagree.
//
// LEASEMQ_SCENARIOS is a regular expression that selects scenarios. With it, the test also logs every message.
func TestScheduler(t *testing.T) {
	jars, err := filepath.Abs("../../.cache/jars/scheduler")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(jars, "stamp")); err != nil {
		tier.Missing(t, "Java libraries are missing (.ci/jars scheduler downloads them): %v", err)
	}
	flags := append([]string{"-Dscheduler=true"}, quickJVM...)
	activeMQ, err := servers.ActiveMQFromJARs(t.Context(), t.TempDir(), jars, flags...)
	serveUntilCleanup(t, "openwire", activeMQ, err)
	n := harness.StartNode(t, harness.WithAllProtocols("--data", t.TempDir())...)

	var ours, theirs schedulerResults
	var group errgroup.Group
	group.Go(func() (err error) {
		ours, err = runScheduler(t, "LeaseMQ", jars, n.Listeners)
		return err
	})
	group.Go(func() (err error) {
		theirs, err = runScheduler(t, "ActiveMQ", jars, activeMQ.Addresses)
		return err
	})
	if err := group.Wait(); err != nil || len(ours) == 0 || len(ours) != len(theirs) {
		t.Fatalf("LeaseMQ ran %d scenarios, and ActiveMQ %d (error: %v)", len(ours), len(theirs), err)
	}
	n.RequireAlive()

	documented := documentedDifferences(t, schedulerHeading)
	for _, scenario := range slices.Sorted(maps.Keys(ours)) {
		for name, cells := range schedulerDifferences(scenario, ours[scenario], theirs[scenario]) {
			if row := documented[name]; len(row) != 3 || [2]string(row) != cells {
				t.Errorf("the brokers disagree; fix LeaseMQ, or add this row to %q in %s: | `%s` | %s | %s | REASON |",
					schedulerHeading, differencesPage, name, cells[0], cells[1])
			}
			delete(documented, name)
		}
	}
	for name := range documented {
		if scenario, _, _ := strings.Cut(name, "/"); ours[scenario] != nil || os.Getenv("LEASEMQ_SCENARIOS") == "" {
			t.Errorf("%q in %s lists %s as a difference, but the test found none", schedulerHeading, differencesPage, name)
		}
	}
}

// runScheduler runs the scenarios against the broker that has the given listeners.
func runScheduler(t *testing.T, broker, jars string, listeners map[string]string) (schedulerResults, error) {
	selected := os.Getenv("LEASEMQ_SCENARIOS")
	cmd := exec.CommandContext(t.Context(), "java", quickJVM...)
	cmd.Args = append(cmd.Args, "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", filepath.Join(jars, "*"),
		"testdata/Scheduler.java", "testdata/scheduler.txt", cmp.Or(selected, ".*"),
		listeners["openwire"], listeners["stomp"], listeners["amqp"])
	var log strings.Builder
	cmd.Stderr = &log
	out, err := cmd.Output()
	if err != nil || selected != "" {
		t.Logf("%s:\n%s%s", broker, &log, out)
	}
	results := schedulerResults{}
	for line := range strings.Lines(string(out)) {
		if f := strings.Split(strings.TrimSuffix(line, "\n"), "\t"); len(f) == 3 {
			if results[f[0]] == nil {
				results[f[0]] = map[string]string{}
			}
			results[f[0]][f[1]] = f[2]
		}
	}
	return results, err
}

// schedulerDifferences returns the table rows for one scenario, given each broker's results by protocol. Protocols with
// the same results share a row. Its name is the scenario's, followed by those protocols unless it applies to all.
func schedulerDifferences(scenario string, ours, theirs map[string]string) map[string][2]string {
	protocols := map[[2]string][]string{}
	for _, protocol := range slices.Sorted(maps.Keys(ours)) {
		if ours[protocol] != theirs[protocol] {
			cells := [2]string{"`" + ours[protocol] + "`", "`" + theirs[protocol] + "`"}
			protocols[cells] = append(protocols[cells], protocol)
		}
	}
	rows := map[string][2]string{}
	for cells, names := range protocols {
		if len(names) == len(ours) {
			rows[scenario] = cells
		} else {
			rows[scenario+"/"+strings.Join(names, ",")] = cells
		}
	}
	return rows
}
