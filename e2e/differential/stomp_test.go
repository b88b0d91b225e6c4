package differential

import (
	"cmp"
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/leasemq/broker/cmd/broker-bench/servers"
	"github.com/leasemq/broker/e2e/harness"
)

// TestSTOMP runs the scenarios in testdata/stomp.txt against three brokers and compares the results. The documentation
// must list exactly the scenarios on which the brokers disagree, with each broker's result.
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
					if cells[i] = "`" + result + "`"; err != nil {
						t.Errorf("%s on %s: %v", name, b.name, err)
					}
					return nil
				})
			}
		}
	}
	_ = group.Wait() // the goroutines report their own errors
	documented := documentedDifferences(t, "stomp-differences.md")
	for name, cells := range results {
		if !slices.ContainsFunc(cells, func(cell string) bool { return cell != "-" && cell != cells[0] }) {
			t.Logf("%s: %s", name, cells[0])
			continue
		}
		if row := documented[name]; len(row) != len(cells)+1 || !slices.Equal(row[:len(cells)], cells) {
			t.Errorf("the brokers disagree; add this table row to the documentation and fill in the reason: | `%s` | %s | REASON |", name, strings.Join(cells, " | "))
		}
		delete(documented, name)
	}
	for name := range documented {
		t.Errorf("the documentation lists scenario %s as a difference between the brokers, but the test found no such difference", name)
	}
}

func startActiveMQ(t *testing.T) string {
	server, err := servers.ActiveMQ(t.Context(), t.TempDir(), "-Xmx256m", "-XX:TieredStopAtLevel=1")
	return serveUntilCleanup(t, "stomp", server, err)
}

func startRabbitMQ(t *testing.T) string {
	server, err := servers.RabbitMQ(t.Context(), t.TempDir(), servers.DebianRabbitMQ, "+S", "1")
	return serveUntilCleanup(t, "stomp", server, err)
}
