package security

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/internal/testing/tier"
)

const (
	monitorToken  = "token-of-the-monitor"
	operatorToken = "token-of-the-operator"

	// markedMessage has the marker in each of its parts.
	markedMessage = `{"body": "\"` + secret + `\"", "group": "` + secret + `", "content_type": "text/` + secret +
		`", "attributes": [{"name": "a", "type": "String", "value": "` + secret + `"}]`
)

// exposure puts marked content somewhere, or makes the broker handle it.
type exposure struct {
	name  string
	cause func(*contentSite)
	// shownBy is a route at which an operator must see the marker, which shows that the content has arrived. If that is
	// nowhere, evidence is a text that must appear in the log instead.
	shownBy, evidence string
}

var exposures = []exposure{
	{name: "ready message", cause: sendTo("ready", ""), shownBy: "queues/ready/messages"},
	{name: "delayed message", cause: sendTo("delayed", `, "delay": "1h"`), shownBy: "queues/delayed/messages?state=delayed"},
	{name: "blocked FIFO group", shownBy: "queues/jobs.fifo/explain", cause: func(s *contentSite) {
		sendTo("jobs.fifo", `, "dedup_id": "`+secret+`-1"`)(s)
		sendTo("jobs.fifo", `, "dedup_id": "`+secret+`-2"`)(s)
		s.operate("POST", "queues/jobs.fifo/receive", `{"max": 1, "visibility": "1h"}`)
	}},
	{name: "retained message", shownBy: "topics/retained?filter=%23", cause: func(s *contentSite) {
		s.mqtt().MustPublish(s.t, harness.Publication{Topic: "state", Body: secret, QoS: 1, Retain: true})
	}},
	{name: "running task", shownBy: "queues/slow/messages", cause: func(s *contentSite) {
		for range 100 {
			sendTo("slow", "")(s)
		}
		s.operate("POST", "queues/slow/tasks", `{"destination": "ready", "rate": 1}`)
	}},
	{name: "exception of a Lambda function", cause: sendTo("throws", ""), shownBy: "queues/throws/explain"},
	{name: "exception in a dead letter", cause: sendTo("throws", ""), shownBy: "queues/failed/failures"},
	{name: "invalid response of a Lambda function", cause: sendTo("garbles", ""), shownBy: "queues/garbles/explain"},
	{name: "unknown ID from a Lambda function", cause: sendTo("misnames", ""), shownBy: "queues/misnames/explain"},
	{name: "rejection at a bridge's remote", cause: sendTo("outbound", ""), shownBy: "queues/bridge.DLQ/failures"},
	{name: "rejection of a QoS 0 publish", evidence: "client=qos0", cause: func(s *contentSite) {
		c := harness.DialMQTT(s.t, s.node.MQTT, harness.MQTTSession{ID: "qos0"})
		must(s.t, c.Write(harness.Publication{Topic: "strict", Body: `"` + secret + `"`}.Packet()))
	}},
	{name: "rejection of a will", evidence: "will", cause: func(s *contentSite) {
		will := &harness.Publication{Topic: "strict", Body: `"` + secret + `"`, QoS: 1}
		must(s.t, harness.DialMQTT(s.t, s.node.MQTT, harness.MQTTSession{ID: "dying", Will: will}).Conn.Close())
	}},
	{name: "rejection of a STOMP send", cause: func(s *contentSite) {
		err := harness.DialSTOMP(s.t, s.node.STOMP).Do("SEND", `"`+secret+`"`, "destination", "/topic/strict")
		s.wantError(err, secret) // the sender gets the explanation
	}},
	{name: "response of a webhook", evidence: "SNS delivery failed", cause: func(s *contentSite) {
		sns := harness.DialSQS(s.t, s.node).SNS()
		must(s.t, sns.CreateTopic("news"))
		harness.StartSNSEndpoint(s.t, func(w http.ResponseWriter, _ *http.Request) {
			http.Error(w, secret, http.StatusInternalServerError)
		}).Subscribe(s.t, sns, "news")
		must(s.t, errorOf(sns.Publish("news", secret, "Subject", secret)))
	}},
}

// failingFunction responds like a Lambda function that quotes its input. The last element of the path says how.
func failingFunction(w http.ResponseWriter, r *http.Request) {
	_, _ = io.WriteString(w, map[string]string{
		"/throws":   `{"errorType": "` + secret + `", "errorMessage": "could not convert string to float: ` + secret + `"}`,
		"/garbles":  secret,
		"/misnames": `{"batchItemFailures": [{"itemIdentifier": "` + secret + `"}]}`,
	}[r.URL.Path])
}

// The monitor role promises "not messages". Nor may they appear in the log or the metrics.
func TestMonitorSeesNoMessageContent(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	s := startContentSite(t)
	for _, e := range exposures {
		e.cause(s)
		s.await(e.name, func() bool {
			if e.shownBy == "" {
				return e.evidence == "" || s.logged(e.evidence) > 0
			}
			return strings.Contains(s.request(operatorToken, "GET", "/api/v1/"+e.shownBy, ""), secret)
		})
	}

	if !strings.Contains(s.request(monitorToken, "GET", "/api/v1/queues/throws/explain", ""), "the function failed") {
		t.Error("the monitor cannot see that the function fails")
	}
	for _, address := range s.readableAddresses() {
		if body := s.request(monitorToken, "GET", address, ""); strings.Contains(body, secret) {
			t.Errorf("%s reveals content: %.2000s", address, body)
		}
	}
	for line := range strings.Lines(s.node.Log.String()) {
		if strings.Contains(line, secret) {
			t.Errorf("the log reveals content: %s", line)
		}
	}
}

// contentSite is a broker whose triggers, bridge and schema fail on marked messages.
type contentSite struct{ *fixture }

func startContentSite(t *testing.T) *contentSite {
	function := httptest.NewServer(http.HandlerFunc(failingFunction))
	t.Cleanup(function.Close)
	f := &fixture{t: t, dir: t.TempDir()}
	schema := f.write("schema.json", `{"type": "string", "pattern": "^valid$"}`) // its errors quote the value
	remote := harness.StartNode(t, harness.WithAllProtocols("--memory", "--config", f.write("remote.yaml",
		"queues: {outbound: {}}\njsonschema: {rules: [{queue: outbound, schema_file: "+schema+"}]}"))...)
	f.node = harness.StartNode(t, "--memory", "--log-level", "debug", "--config", f.write("broker.yaml", fmt.Sprintf(`
admin: {tokens: [{name: m, role: monitor, secret: %s}, {name: o, role: operator, secret: %s}]}
queues:
  {ready: {}, delayed: {}, jobs.fifo: {}, slow: {}, garbles: {}, misnames: {}, outbound: {},
   throws: {dead_letter: {queue: failed, max_receives: 1}}}
triggers:
  - {queue: throws, url: %s/throws, format: lambda}
  - {queue: garbles, url: %[3]s/garbles, format: lambda}
  - {queue: misnames, url: %[3]s/misnames, format: lambda}
jsonschema: {rules: [{topic: strict, schema_file: %s}]}
bridge: {site: a, remotes: [{name: b, urls: ["amqp://%s"], links: [{name: out, direction: out, queue: outbound}]}]}
sns: {allowed_endpoints: [127.0.0.1]}
`, monitorToken, operatorToken, function.URL, schema, remote.AMQP)))
	return &contentSite{f}
}

// sendTo sends a marked message with further members.
func sendTo(queue, more string) func(*contentSite) {
	return func(s *contentSite) {
		s.operate("POST", "queues/"+queue+"/messages", `{"messages": [`+markedMessage+more+`}]}`)
	}
}

func (s *contentSite) mqtt() *harness.MQTTClient {
	return harness.DialMQTT(s.t, s.node.MQTT, harness.MQTTSession{ID: "device"})
}

// request returns the body of the response, whatever its status.
func (s *contentSite) request(token, method, address, body string) string {
	response, _ := s.as(token).tryAdmin(method, address, body)
	return response
}

// operate makes a request that must succeed.
func (s *contentSite) operate(method, path, body string) {
	s.t.Helper()
	must(s.t, errorOf(s.as(operatorToken).tryAdmin(method, "/api/v1/"+path, body)))
}

// as returns a fixture whose admin requests have a token.
func (s *contentSite) as(token string) *fixture {
	return &fixture{t: s.t, node: &harness.Node{Admin: ":" + token + "@" + s.node.Admin}}
}

// readableAddresses returns an address for each GET route of the OpenAPI document and each of its queues and connections,
// and the routes of the plugins and of other brokers' APIs.
func (s *contentSite) readableAddresses() []string {
	var lists struct {
		Queues      []struct{ Name string }
		Connections []struct{ ID uint64 }
	}
	for _, list := range []string{"queues?internal=true", "connections"} {
		must(s.t, json.Unmarshal([]byte(s.request(monitorToken, "GET", "/api/v1/"+list, "")), &lists))
	}
	values := map[string][]string{"{name}": {"none"}, "{shard}": {"0"}}
	for _, q := range lists.Queues {
		values["{queue}"] = append(values["{queue}"], url.PathEscape(q.Name))
	}
	for _, c := range lists.Connections {
		values["{connection}"] = append(values["{connection}"], fmt.Sprint(c.ID))
	}

	all := []string{
		"/api/v1/plugins/bridge/links", "/api/v1/plugins/sns/topics", "/api/v1/topics/retained?filter=%23", "/readyz?verbose",
		"/statistics/queues", "/api/jolokia/read/org.apache.activemq:*",
	}
	for _, op := range admin.Operations() {
		parameter := regexp.MustCompile(`\{\w+\}`).FindString(op.Path)
		switch {
		case op.Method != "GET":
		case parameter == "":
			all = append(all, op.Path)
		case len(values[parameter]) == 0:
			s.t.Errorf("the test has no value for %s in %s", parameter, op.Path)
		default:
			for _, value := range values[parameter] {
				all = append(all, strings.Replace(op.Path, parameter, value, 1))
			}
		}
	}
	return all
}
