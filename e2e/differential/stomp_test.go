package differential

import (
	"cmp"
	"os"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/servers"
)

// TestSTOMP runs the scenarios in testdata/stomp.txt against three brokers and compares the results. Each section of
// the differences page must list exactly the scenarios on which its broker disagrees with LeaseMQ, with both results.
func TestSTOMP(t *testing.T) {
	script, err := os.ReadFile("testdata/stomp.txt")
	if err != nil {
		t.Fatal(err)
	}
	brokers := []struct{ name, address string }{
		{"leasemq", harness.StartNode(t, "--data", t.TempDir()).STOMP},
		{"activemq", startActiveMQ(t)},
		{"rabbitmq", startRabbitMQ(t)},
	}
	results := map[string][]string{}
	var group errgroup.Group
	group.SetLimit(12)
	for _, scenario := range strings.Split(string(script), "\n== ")[1:] {
		lines := strings.Split(strings.TrimSpace(scenario), "\n")
		name, dialect, _ := strings.Cut(lines[0], " ")
		cells := []string{"-", "-", "-"}
		results[name] = cells
		for i, b := range brokers {
			if i == 0 || cmp.Or(dialect, b.name) == b.name {
				group.Go(func() error {
					result, err := runSTOMP(b.address, name, lines[1:])
					cells[i] = "`" + result + "`"
					if err != nil {
						t.Errorf("%s on %s: %v", name, b.name, err)
					}
					return nil
				})
			}
		}
	}
	_ = group.Wait() // the goroutines report their own errors
	headings := map[string]string{"activemq": "ActiveMQ STOMP", "rabbitmq": "RabbitMQ STOMP"}
	for i, b := range brokers[1:] {
		heading := headings[b.name]
		documented := documentedDifferences(t, heading)
		for name, cells := range results {
			ours, theirs := cells[0], cells[i+1]
			if theirs == "-" || theirs == ours {
				continue
			}
			if row := documented[name]; len(row) != 3 || row[0] != ours || row[1] != theirs {
				t.Errorf("the brokers disagree; add this table row to %q in %s and fill in the reason: | `%s` | %s | %s | REASON |",
					heading, differencesPage, name, ours, theirs)
			}
			delete(documented, name)
		}
		for name := range documented {
			t.Errorf("%q in %s lists scenario %s as a difference between the brokers, but the test found no such difference",
				heading, differencesPage, name)
		}
	}
}

func startActiveMQ(t *testing.T) string {
	server, err := servers.ActiveMQ(t.Context(), t.TempDir(), "-Xmx256m", "-XX:TieredStopAtLevel=1")
	return serveUntilCleanup(t, "stomp", server, err)
}

func startRabbitMQ(t *testing.T) string {
	server, err := servers.RabbitMQ(t.Context(), t.TempDir(), servers.DebianRabbitMQ, 1, "+S", "1")
	return serveUntilCleanup(t, "stomp", server, err)
}
