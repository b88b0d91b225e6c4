package security

import (
	"bufio"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/testing/tier"
)

// startTrace starts a trace. The returned function reads it until a line that contains all the parts has arrived. It
// fails the test if a line contains a secret or concerns bob.
func startTrace(t *testing.T, address, query string) (want func(parts ...string)) {
	res, err := harness.Operator().Get("http://" + address + "/api/v1/connections/trace?" + query)
	must(t, err)
	t.Cleanup(func() { _ = res.Body.Close() })
	var seen []string
	lines := bufio.NewScanner(res.Body)
	return func(parts ...string) {
		t.Helper()
		matches := func(line string) bool {
			return !slices.ContainsFunc(parts, func(p string) bool { return !strings.Contains(line, p) })
		}
		for !slices.ContainsFunc(seen, matches) {
			if !lines.Scan() {
				t.Fatalf("no line with %q in the trace:\n%s", parts, strings.Join(seen, "\n"))
			}
			if strings.Contains(lines.Text(), secret) || strings.Contains(lines.Text(), `"bob"`) {
				t.Errorf("the trace reveals too much: %s", lines.Text())
			}
			seen = append(seen, lines.Text())
		}
	}
}

func traceFollowsOneUser(t *testing.T, f *fixture) {
	schema := f.write("schema", `{"pattern": "^x$"}`)
	f.yaml = fmt.Sprintf("jsonschema: {rules: [{topic: a/checked, schema_file: %q}]}", schema)
	f.start("--log-level", "debug")
	want := startTrace(t, f.node.Admin, "user=alice")
	f.await("the audit entry", func() bool { return f.logged("action=connection.trace", "user=alice") == 1 })
	must(t, f.as("bob").send("b-q"))
	f.wantError(f.tryLogin("eyJ."+secret, password), f.badLogin)
	f.wantError(f.tryLogin("alice", secret+"-guess"), f.badLogin)
	want(`"login_failed"`, `"protocol":"`+f.name)
	must(t, f.as("alice").send("a-q"))
	want(`"login"`, "version")
	want(`"publish"`, "message_id")
	_, err := f.tryAdmin("POST", "/api/v1/queues/a-q/messages", `{"messages":[{"body":"`+messageBody+`"}]}`)
	must(t, err)
	must(t, f.as("alice").consume("a-q"))
	want(`"deliver"`, "a-q")
	f.wantError(f.as("alice").send("b-q"), f.denied)
	want(`"refused"`, "reason")
	if f.has&topics != 0 {
		want(`"subscribe"`, "a-q")
		f.wantError(f.as("alice").(topicClient).publish("a/checked", `"`+messageBody+`"`, false), "")
		want(`"refused"`, "rejected by a plugin")
	}
	f.admin("DELETE", "/api/v1/connections?user=alice")
	want(`"disconnect"`, "by an operator")
	for _, message := range []string{"client connected", "request refused", "client disconnected"} {
		f.await(message, func() bool { return f.logged(message, "user=alice") > 0 })
	}
}

func traceFollowsOneQueue(t *testing.T, f *fixture) {
	f.start()
	harness.CLI(t, f.node, "topic", "bind", "a/q", "a-q")
	want := startTrace(t, f.node.Admin, "queue=a-q")
	f.await("the audit entry", func() bool { return f.logged("action=connection.trace", "queue=a-q") == 1 })
	must(t, f.as("bob").send("b-q"))
	must(t, f.as("alice").send("a-q"))
	client := `"protocol":"` + f.name + `","user":"alice"`
	want(`"enqueued"`, "message_id", client)
	must(t, f.as("alice").consume("a-q"))
	want(`"delivered"`, "message_id", client)
}

func connectionShowsTLSAndTraffic(t *testing.T, f *fixture) {
	config := f.startTLS("alice")
	f.as("bob")
	c, err := f.login(t, tls.Client(f.dial(f.name+"_tls"), config), "", "")
	must(t, err)
	must(t, c.send("a-q"))
	var list adminapi.ConnectionList
	body := f.admin("GET", "/api/v1/connections?sort=received")
	must(t, json.Unmarshal([]byte(body), &list))
	got := list.Connections[0]
	if got.TLS == nil || got.TLS.Subject != "CN=alice" || got.Version == "" || got.Traffic.Received != 1 || list.Connections[1].TLS != nil {
		t.Errorf("got %s", body)
	}
	want := startTrace(t, f.node.Admin, fmt.Sprint("connection=", got.ID))
	f.admin("DELETE", fmt.Sprint("/api/v1/connections/", got.ID))
	want(`"disconnect"`)
	want(`"done"`)

	f.wantError(tls.Client(f.dial(f.name+"_tls"), &tls.Config{ServerName: "localhost"}).Handshake(), "certificate")
	f.await("the warning", func() bool { return f.logged("TLS handshake failed", f.name+"_tls") == 1 })
}

func TestTraceOfSNSAndReceiptHandles(t *testing.T) {
	f := snsFixture(t, "")
	f.start("--log-level", "debug")
	want := startTrace(t, f.node.Admin, "user=alice")
	must(t, errorOf(f.sns("alice").Subscribe("news", "a-q")))
	want(`"subscribe"`, `"sns"`, "news")
	wantInQueue := startTrace(t, f.node.Admin, "queue=a-q")
	f.publishNews()
	want(`"publish"`, `"sns"`, "news")
	wantInQueue(`"enqueued"`, `"sns"`, "news")
	f.wantError(errorOf(f.sns("alice").Publish("other", messageBody)), "")
	want(`"refused"`, `"sns"`, "other")
	f.wantError(f.as("alice").(sqsClient).call("DeleteMessage", onQueue("a-q", `"ReceiptHandle":"`+secret+`"`)), secret)
	want(`"acknowledge"`, "a-q")
	want(`"refused"`, "ReceiptHandleIsInvalid")
	f.wantError(f.as("alice").send("a-typo"), "")
	f.await("a debug message", func() bool { return f.logged("request refused", "queue=a-typo") > 0 })
}

func TestRejectedACLFileIsVisibleToMonitoring(t *testing.T) {
	f := sqsFixture(t)
	f.start()
	gauge := func(value string) {
		f.await("the gauge", func() bool { return strings.Contains(f.admin("GET", "/metrics"), "\nbroker_config_unapplied "+value) })
	}
	gauge("0")
	f.write("acl", "queue raed x\n")
	gauge("1")
	f.reload()
	gauge("0")
}

func TestTraceCoversOtherShardsAcrossAFailover(t *testing.T) {
	tier.Integration(t)
	c := harness.StartShards(t, 2)
	want := startTrace(t, c.Shards[0].Standby().Addr("admin"), "client_id=lamp&duration=3m")
	connect := func(m *harness.Member) {
		conn, err := net.Dial("tcp", m.Addr("stomp"))
		must(t, err)
		defer conn.Close()
		must(t, errorOf(fmt.Fprint(conn, "CONNECT\naccept-version:1.2\nclient-id:lamp\n\n\x00DISCONNECT\n\n\x00")))
		want(`"shard":1`, `"disconnect"`, conn.LocalAddr().String())
	}
	primary := c.Shards[1].Primary()
	connect(c.Shards[1].Standby())
	want(`"login"`, `"detail":"version 1.2"`) // the relay's TLS is not the client's
	primary.Kill()
	want("shard 1 is unavailable")
	want("tracing shard 1 again")
	connect(c.Shards[1].Primary(primary))
}

func TestQueueTraceNamesClientsOfOtherShards(t *testing.T) {
	tier.Integration(t)
	c := harness.StartShards(t, 2)
	home := c.Shards[0].Primary()
	harness.CLI(t, &harness.Node{Admin: home.Addr("admin")}, "queue", "create", "jobs", "--shards", "1")
	want := startTrace(t, c.Shards[0].Standby().Addr("admin"), "queue=jobs")
	worker := harness.DialSTOMP(t, home.Addr("stomp"), "client-id", "worker-1")
	worker.Must(t, "SEND", "job", "destination", "/queue/jobs")
	worker.Subscribe(t, "jobs", "auto")
	for _, kind := range []string{"enqueued", "delivered", "acknowledged"} {
		want(kind, "message_id", `"shard":1`, `"stomp"`, "worker-1")
	}
}
