package differential

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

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
	const home = "/usr/share/activemq"
	dir, port := t.TempDir(), freePort(t)
	return startServer(t, port, "env", "-C", dir, "java", "-Xmx256m", "-XX:TieredStopAtLevel=1",
		"-Dactivemq.home="+home, "-Dactivemq.base="+dir, "-jar", home+"/bin/activemq.jar", "start",
		fmt.Sprintf("broker:(stomp://127.0.0.1:%d)?useJmx=false&schedulerSupport=true", port))
}

func startRabbitMQ(t *testing.T) string {
	// RabbitMQ needs epmd, the Erlang port mapper. Start epmd explicitly so that the test can stop it. Otherwise Erlang
	// would start an epmd process that outlives the test.
	mapper := freePort(t)
	env := []string{"env", "ERL_EPMD_ADDRESS=127.0.0.1", fmt.Sprint("ERL_EPMD_PORT=", mapper)}
	startServer(t, mapper, append(env, "epmd")...)
	dir, port := t.TempDir(), freePort(t)
	for name, text := range map[string]string{
		"plugins":       "[rabbitmq_stomp].\n",
		"rabbitmq.conf": fmt.Sprintf("listeners.tcp = none\nstomp.listeners.tcp.1 = 127.0.0.1:%d\n", port),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return startServer(t, port, append(env,
		"HOME="+dir, "RABBITMQ_MNESIA_BASE="+dir, "RABBITMQ_LOG_BASE="+dir, "RABBITMQ_CONF_ENV_FILE="+dir+"/none",
		"RABBITMQ_CONFIG_FILE="+dir+"/rabbitmq.conf", "RABBITMQ_ENABLED_PLUGINS_FILE="+dir+"/plugins",
		"RABBITMQ_NODENAME=differential@localhost", fmt.Sprint("RABBITMQ_DIST_PORT=", freePort(t)),
		"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS=+S 1 -kernel inet_dist_use_interface {127,0,0,1}",
		"ERL_CRASH_DUMP_SECONDS=0",
		"RUNNING_UNDER_SYSTEMD=true", // makes rabbitmq-server exec Erlang instead of forking it, so that the test can kill it
		"/usr/lib/rabbitmq/bin/rabbitmq-server")...)
}
