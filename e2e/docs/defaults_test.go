package docs

import (
	"net"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/node/pluginhost"
)

// settingsOf returns the value of every key. Of a listener's address, it returns only the port.
func settingsOf(t *testing.T, sources configs.Sources) map[string]string {
	t.Helper()
	loaded, err := configs.Load(sources, pluginhost.Sections(broker.Standard())...)
	check(t, err)
	check(t, loaded.Config.ApplyOptIn(false))
	values := map[string]string{}
	for _, f := range loaded.Config.Fields() {
		values[f.Key] = f.Readable(f.Text(loaded.Config))
		if _, port, err := net.SplitHostPort(values[f.Key]); err == nil {
			values[f.Key] = port
		}
	}
	return values
}

// tableCells returns the cells of a page's table by row and lowercase column, with values spelled as in the configuration.
func tableCells(page string) map[[2]string]string {
	page = regexp.MustCompile(`\[(.*?)\]\(.*?\)`).ReplaceAllString(page, "$1")
	units := strings.NewReplacer(",", "", " MiB", "MiB", " days", "d", " minute", "m")
	rows := regexp.MustCompile(`(?m)^\|(.*)\|$`).FindAllStringSubmatch(page, -1)
	cells := map[[2]string]string{}
	for _, row := range rows[2:] {
		values := strings.Split(row[1], "|")
		for i, column := range strings.Split(strings.ToLower(rows[0][1]), "|") {
			cells[[2]string{strings.TrimSpace(values[0]), strings.TrimSpace(column)}] = units.Replace(strings.TrimSpace(values[i]))
		}
	}
	return cells
}

func TestTableOfDefaultsIsTrue(t *testing.T) {
	page := readFile(t, "docs/reference/defaults.md")
	cells := tableCells(page)
	expect := func(row, protocol, want string) {
		t.Helper()
		if got, ok := cells[[2]string{row, protocol}]; !ok || got != want {
			t.Errorf("%s, %s: the page says %q, want %q", row, protocol, got, want)
		}
	}

	dir := t.TempDir()
	check(t, exec.CommandContext(t.Context(), os.Getenv(harness.BrokerVariable), "init", dir).Run())
	secured := settingsOf(t, configs.Sources{File: dir + "/broker.yaml"})
	defaults := settingsOf(t, configs.Sources{})
	enabled := settingsOf(t, configs.Sources{Set: []string{"frontends=sqs,stomp,mqtt,openwire,amqp"}})
	for _, p := range []string{"sqs", "stomp", "mqtt", "openwire", "amqp", "admin"} {
		expect("On by default", p, map[bool]string{true: "Yes", false: "No"}[defaults[p+".listen"] != ""])
		expect("Port", p, enabled[p+".listen"])
		expect("WebSocket port", p, defaults[p+".ws_listen"])
		expect("TLS port after `broker init`", p, secured[p+".tls_listen"])
		if p != "sqs" && p != "admin" { // their limits are not settings
			expect("Connections per listener", p, defaults[p+".max_connections"])
		}
		if p != "sqs" {
			expect("Largest message", p, defaults["max_message_size"])
		}
	}
	expect("Unacknowledged messages per consumer", "stomp", defaults["stomp.prefetch"])
	expect("Idle timeout", "openwire", defaults["idle_timeout"])
	expect("Idle timeout", "amqp", defaults["idle_timeout"])

	for key, port := range defaults {
		if strings.HasPrefix(key, "cluster.") && strings.HasSuffix(key, "listen") && !strings.Contains(page, "- "+port+" (`"+key+"`)") {
			t.Errorf("the page does not give port %s for %s", port, key)
		}
	}

	sqs := harness.DialSQS(t, harness.StartNode(t, "--memory"))
	attributes := sqs.Attributes(t, sqs.CreateQueue(t, "orders", nil))
	size, err := strconv.ParseInt(attributes["MaximumMessageSize"], 10, 64)
	check(t, err)
	expect("Largest message", "sqs", configs.SizeText(size))
	retention, err := configs.ParseDuration(attributes["MessageRetentionPeriod"] + "s")
	check(t, err)
	expect("Retention of the queues that it creates", "sqs", configs.DurationText(retention))
}
