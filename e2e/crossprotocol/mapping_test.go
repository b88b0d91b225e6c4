package crossprotocol

import (
	"encoding/base64"
	"flag"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/Azure/go-amqp"

	"github.com/leasemq/broker/e2e/harness"
)

var update = flag.Bool("update", false, "rewrite the tables in "+mappingPage)

const (
	mappingPage = "testdata/mapping.md"
	tablesMark  = "<!-- The rest of this page is generated: go test ./e2e/crossprotocol -run TestMapping -update -->\n"
	binaryBody  = "\x08\x96\x01\xff"
)

// protocol is a kind of client, with the messages that it sends. The first message is a plain text.
type protocol struct {
	name    string
	connect func(t *testing.T, n *harness.Node, queue string) peer
	samples []sample
}

// sample is a message that shows one kind of body or property.
type sample struct {
	name  string
	parts []part // the body comes first
	// changedBy lists the protocols that cannot express the message, so that their consumers return something else.
	changedBy string
}

// with returns a sample that adds parts to a body.
func with(first part, name string, parts ...part) sample {
	return sample{name: name, parts: append([]part{first}, parts...)}
}

func (s sample) except(protocols string) sample {
	s.changedBy = protocols
	return s
}

func protocols() []protocol {
	return []protocol{
		{"SQS", newSQSPeer, sqsSamples()},
		{"STOMP", newSTOMPPeer, stompSamples()},
		{"MQTT", newMQTTPeer, mqttSamples()},
		{"OpenWire", newOpenWirePeer, openWireSamples()},
		{"AMQP", newAMQPPeer, amqpSamples()},
	}
}

func sqsSamples() []sample {
	text, marker := body("", "hi"), attribute("LeaseMQ.BodyEncoding", "String", "base64")
	return []sample{
		with(text, "Text"),
		with(body("", "CJYB/w=="), "Bytes", marker),
		with(body("", ""), "Empty body", marker),
		with(text, "Content type", attribute("content-type", "String", "text/csv")),
		with(text, "Correlation", attribute("correlation-id", "String", "c1")),
		with(text, "Reply queue", attribute("reply-to", "String", "/queue/r")).except("MQTT"),
		with(text, "String", attribute("p", "String", "ü")),
		with(text, "Line break", attribute("p", "String", "a\nb")),
		with(text, "Number", attribute("p", "Number", "7")),
		with(text, "Binary", attribute("p", "Binary", "\x00\xff")),
	}
}

func stompSamples() []sample {
	text := body("", "hi")
	return []sample{
		with(text, "Text"),
		with(body("", binaryBody), "Bytes"),
		with(body("", ""), "Empty body"),
		with(text, "Content type", property("content-type", "text/csv")),
		with(text, "Correlation", property("correlation-id", "c1")),
		with(text, "Reply queue", property("reply-to", "/queue/r")),
		with(text, "Reply topic", property("reply-to", "/topic/a.b")),
		with(text, "Temporary reply queue", property("reply-to", "/remote-temp-queue/ID:c:1")),
		with(text, "Header", property("p", "ü")),
		with(text, "Tab", property("p", "a\tb")),
		with(text, "Empty header", property("p", "")),
		with(text, "Unusual name", property("a b", "1")),
	}
}

func mqttSamples() []sample {
	text := body("", "hi")
	return []sample{
		with(text, "Text"),
		with(body("", binaryBody), "Bytes"),
		with(body("", ""), "Empty body"),
		with(text, "Content type", field("content type", "text/csv")),
		with(text, "Correlation", field("correlation data", "c1")),
		with(text, "Binary correlation", field("correlation data", "\x01\xfe")),
		with(text, "Reply queue", field("response topic", "$queue/r")),
		with(text, "Reply topic", field("response topic", "a/b")),
		with(text, "User property", property("p", "ü")),
		with(text, "Repeated name", property("p", "1"), property("p", "2")).except("STOMP OpenWire AMQP"),
	}
}

func openWireSamples() []sample {
	text := body("TextMessage", "hi")
	return []sample{
		with(text, "Text"),
		with(body("BytesMessage", binaryBody), "Bytes"),
		with(body("BytesMessage", "abc"), "Bytes that are text"),
		with(body("TextMessage", ""), "Empty body"),
		with(body("MapMessage", "\x00\x00\x00\x01\x00\x01k\x01\x01"), "Map").except("SQS STOMP MQTT"),
		with(body("StreamMessage", "\x01\x01"), "Stream").except("SQS STOMP MQTT"),
		with(body("ObjectMessage", "\xac\xed\x00\x05t\x00\x01a"), "Object").except("SQS STOMP MQTT"),
		with(text, "Content type", property("content-type", "text/csv")),
		with(text, "Correlation", field("JMSCorrelationID", "c1")),
		with(text, "Reply queue", field("JMSReplyTo", "queue://r")),
		with(text, "Reply topic", field("JMSReplyTo", "topic://a.b")),
		with(text, "Type", field("JMSType", "t")).except("SQS MQTT"),
		with(text, "String", property("p", "ü")),
		with(text, "Boolean", property("p", true)),
		with(text, "Integers", property("b", int8(1)), property("i", int32(3)), property("l", int64(4)), property("s", int16(2))),
		with(text, "Floating point", property("d", 2.5), property("f", float32(1.5))),
		with(text, "Binary", property("p", []byte{0, 255})),
		with(text, "Null", property("p", nil)).except("SQS STOMP MQTT"),
	}
}

func amqpSamples() []sample {
	text, id := body("value", "hi"), amqp.UUID{15: 1}
	return []sample{
		with(text, "Text"),
		with(body("data", binaryBody), "Bytes"),
		with(body("data", "abc"), "Bytes that are text"),
		with(body("value", map[string]any{"k": true}), "Map").except("SQS STOMP MQTT"),
		with(body("sequence", []any{true}), "Sequence").except("SQS STOMP MQTT"),
		with(text, "Content type", field("content-type", "text/csv")),
		with(text, "Correlation", field("correlation-id", "c1")),
		with(text, "Binary correlation", field("correlation-id", []byte{1, 254})),
		with(text, "Numeric correlation", field("correlation-id", uint64(7))),
		with(text, "UUID correlation", field("correlation-id", id)),
		with(text, "Reply queue", field("reply-to", "r")),
		with(text, "Reply topic", field("reply-to", "topic://a.b")),
		with(text, "Subject", field("subject", "t")).except("SQS MQTT"),
		with(text, "String", property("p", "ü")),
		with(text, "Boolean", property("p", true)),
		with(text, "Integer", property("p", int32(3))), // one property each, because the client sends several in random order
		with(text, "Unsigned", property("p", uint32(5))),
		with(text, "Floating point", property("p", 2.5)),
		with(text, "UUID", property("p", id)),
		with(text, "Binary", property("p", []byte{0, 255})),
	}
}

// route is a way from a requester at the near broker to a worker, and back.
type route struct {
	name  string
	topic bool
	// The protocols of the links that carry requests and responses. They are empty if the worker is at the near broker.
	out, in string
}

// The first two routes are direct.
func routes() []route {
	return []route{
		{"viaqueue", false, "", ""},
		{"viatopic", true, "", ""},
		{"amqpqueue", false, "amqp", "amqp"},
		{"sqsqueue", false, "sqs", "sqs"},
		{"mqtttopic", true, "mqtt", "mqtt"},
		{"amqptopic", true, "amqp", "mqtt"}, // AMQP has no incoming topic links
	}
}

// place returns where the clients of a protocol get their messages. The role is "request" or "response".
func (r route) place(p protocol, role string) place {
	to := place{queue: r.name + "-" + p.name + "-" + role}
	if r.topic {
		to.topic = r.name + "/" + p.name + "/" + role
	}
	return to
}

// exchange identifies a sample that a worker of some protocol receives.
type exchange struct{ sender, sample, worker string }

// outcome holds what the worker received, and what the sender got when the worker returned that.
type outcome struct{ received, returned []part }

func (o outcome) all() [][]part { return [][]part{o.received, o.returned} }

// TestMapping sends every sample from its protocol to a worker of each protocol, which sends back what it has received.
func TestMapping(t *testing.T) {
	near, far := startSites(t)
	results := make([]map[exchange]outcome, len(routes()))
	passed := t.Run("route", func(t *testing.T) {
		for i, r := range routes() {
			t.Run(r.name, func(t *testing.T) {
				t.Parallel()
				if r.out == "" {
					results[i] = r.exchangeAll(t, near, near)
				} else {
					results[i] = r.exchangeAll(t, near, far)
				}
			})
		}
	})
	if !passed || results[0] == nil || results[1] == nil {
		return
	}
	for i, r := range routes() {
		direct := results[0]
		if r.topic {
			direct = results[1]
		}
		for x, got := range results[i] {
			if want := direct[x]; !reflect.DeepEqual(got, want) {
				t.Errorf("%+v over the route %s:\ngot  %v\nwant %v, as without a bridge", x, r.name, got.all(), want.all())
			}
		}
	}
	for _, sender := range protocols() {
		for _, s := range sender.samples {
			for _, worker := range protocols() {
				x := exchange{sender.name, s.name, worker.name}
				checkRoundTrip(t, x, s, results[0][x].returned)
				checkTopic(t, x, results[0][x], results[1][x])
			}
		}
	}
	checkSNS(t, near, results[0])
	checkPage(t, mappingTables(results[0]))
}

// checkSNS checks that a publisher of SNS is like a sender of SQS, and a raw subscription like an SQS queue.
func checkSNS(t *testing.T, n *harness.Node, direct map[exchange]outcome) {
	r, sns := route{name: "viasns"}, createSNSTopic(t, n, "out")
	compare := func(x exchange, got []part) {
		got = slices.DeleteFunc(r.generalize(got), func(p part) bool { return p.name == "mqtt.topic" })
		if want := direct[x].received; !reflect.DeepEqual(got, want) {
			t.Errorf("%+v through SNS:\ngot  %v\nwant %v", x, got, want)
		}
	}
	createSNSTopic(t, n, "in").subscribe("in", "raw", headers{"RawMessageDelivery": "true"})
	raw, peers := newSQSPeer(t, n, "raw"), []peer{}
	for _, p := range protocols() {
		queue := r.place(p, "response").queue
		sns.subscribe("out", queue, headers{"RawMessageDelivery": "true"})
		peers = append(peers, p.connect(t, n, queue))
	}
	for i, p := range protocols() {
		for _, s := range p.samples {
			switch {
			case p.name != "SQS":
				peers[i].send(place{topic: "sns/in"}, s.parts)
				compare(exchange{p.name, s.name, "SQS"}, raw.receive())
			case s.parts[0].text() != "": // SNS has no empty messages
				sns.call(http.StatusOK, "Publish", publishParameters("out", s.parts))
				for j, worker := range protocols() {
					compare(exchange{p.name, s.name, worker.name}, peers[j].receive())
				}
			}
		}
	}
}

func publishParameters(topic string, m []part) headers {
	parameters := headers{"TopicArn": snsTopicARN + topic, "Message": m[0].text()}
	for i, a := range m[1:] {
		entry := "MessageAttributes.entry." + strconv.Itoa(i+1)
		parameters[entry+".Name"], parameters[entry+".Value.DataType"] = a.name, a.typ
		if a.typ == "Binary" {
			parameters[entry+".Value.BinaryValue"] = base64.StdEncoding.EncodeToString([]byte(a.text()))
		} else {
			parameters[entry+".Value.StringValue"] = a.text()
		}
	}
	return parameters
}

// startSites starts two brokers, and waits until the links between them work.
func startSites(t *testing.T) (near, far *harness.Node) {
	start := func(config string) *harness.Node {
		path := filepath.Join(t.TempDir(), "broker.yaml")
		check(t, os.WriteFile(path, []byte(config), 0o600))
		return harness.StartNode(t, harness.WithAllProtocols("--memory", "--config", path)...)
	}
	far = start(siteConfig("request"))
	links := map[string]string{}
	for _, r := range routes()[2:] {
		for _, l := range []struct{ protocol, direction, role string }{{r.out, "out", "request"}, {r.in, "in", "response"}} {
			for _, p := range protocols() {
				to := r.place(p, l.role)
				moved := "queue: " + to.queue
				if r.topic {
					moved = "topic: " + to.topic
				}
				links[l.protocol] += fmt.Sprintf("{name: %s, direction: %s, %s}, ", strings.ToLower(to.queue), l.direction, moved)
			}
		}
	}
	config := siteConfig("response") + "bridge:\n  site: near\n  remotes:\n"
	for name, url := range map[string]string{"amqp": "amqp://" + far.AMQP, "mqtt": "mqtt://" + far.MQTT, "sqs": "sqs://us-east-1?endpoint=" + far.URL()} {
		config += fmt.Sprintf("    - {name: %s, urls: [%q], user: u, password: p, links: [%s]}\n", name, url, strings.TrimSuffix(links[name], ", "))
	}
	near = start(config)
	var status string
	count := 2 * len(protocols()) * len(routes()[2:])
	if err := harness.Eventually(harness.StartTimeout, func() (bool, error) {
		status = harness.CLI(t, near, "bridge", "ls")
		return strings.Count(status, " idle ") == count, nil
	}); err != nil {
		t.Fatalf("the links have not started: %v\n%s\n%s", err, status, near.Log)
	}
	return near, far
}

// siteConfig declares the queues of all routes. It binds those of one role, and those of the direct routes.
func siteConfig(role string) string {
	queues, topics := "queues:\n", "topics:\n  bindings:\n"
	for _, r := range routes() {
		for _, p := range protocols() {
			for _, each := range []string{"request", "response"} {
				to := r.place(p, each)
				queues += fmt.Sprintf("  %s: {}\n", to.queue)
				if r.topic {
					queues += fmt.Sprintf("  %s: {publish_topic: %s}\n", topicQueue(to), to.topic)
				}
				if r.topic && (each == role || r.out == "") {
					topics += fmt.Sprintf("    - {filter: %s, queue: %s}\n", to.topic, to.queue)
				}
			}
		}
	}
	return queues + topics
}

// generalize removes the name of the route from a message.
func (r route) generalize(m []part) []part {
	m, names := slices.Clone(m), strings.NewReplacer(r.name+"-MQTT-response", "dev-7", r.name, "route")
	for i := range m {
		if text, ok := m[i].value.(string); ok {
			m[i].value = names.Replace(text)
		}
	}
	return m
}

// exchangeAll returns the outcomes of all exchanges.
func (r route) exchangeAll(t *testing.T, near, far *harness.Node) map[exchange]outcome {
	var workers []peer
	for _, p := range protocols() {
		workers = append(workers, p.connect(t, far, r.place(p, "request").queue))
	}
	results := map[exchange]outcome{}
	for _, from := range protocols() {
		sender := from.connect(t, near, r.place(from, "response").queue)
		for _, s := range from.samples {
			for i, to := range protocols() {
				sender.send(r.place(to, "request"), s.parts)
				received := workers[i].receive()
				workers[i].send(r.place(from, "response"), received)
				results[exchange{from.name, s.name, to.name}] = outcome{r.generalize(received), r.generalize(sender.receive())}
			}
		}
	}
	return results
}

// meaning returns the names and values of a message's parts, without types, and without what the broker says about the sender.
func meaning(sender string, m []part) (all []string) {
	sameInSQS := map[string]string{"mqtt.encoding": "LeaseMQ.BodyEncoding", "mqtt.contentType": "content-type", "mqtt.correlationData": "correlation-id"}
	for _, p := range m {
		if name := sameInSQS[p.name]; name != "" && sender == "SQS" {
			p.name = name
		}
		added := slices.Contains([]string{"mqtt.qos", "mqtt.clientId", "mqtt.userProperties", "persistent"}, p.name)
		if !added || sender != "SQS" && sender != "STOMP" {
			all = append(all, fmt.Sprintf("%t %s=%q", p.field, p.name, p.text()))
		}
	}
	slices.Sort(all)
	return all
}

// checkRoundTrip checks that a sender got its own message back. Types must survive wherever the worker's protocol has them.
func checkRoundTrip(t *testing.T, x exchange, s sample, returned []part) {
	got, want := meaning(x.sender, returned), meaning(x.sender, s.parts)
	if x.sender == "MQTT" && s.name == "Repeated name" && x.worker == "SQS" && !reflect.DeepEqual(returned, s.parts) {
		t.Errorf("%+v: the order changed: %v", x, returned)
	}
	if changes := strings.Contains(s.changedBy, x.worker); slices.Equal(got, want) == changes {
		t.Errorf("%+v: sent %v, got back %v; a change is expected: %t", x, want, got, changes)
	}
	for _, p := range s.parts {
		_, isText := p.value.(string)
		mustKeepType := x.worker == x.sender || !isText && (x.worker == "SQS" || p.name == "correlation-id")
		if mustKeepType && !strings.Contains(s.changedBy, x.worker) && !hasPart(returned, p) {
			t.Errorf("%+v: the type of %s changed: %v", x, p, returned)
		}
	}
}

// checkTopic checks that a topic adds nothing to a message but its name, which SQS and MQTT workers get as a property.
func checkTopic(t *testing.T, x exchange, queue, topic outcome) {
	rest := slices.DeleteFunc(slices.Clone(topic.received), func(p part) bool {
		return p.name == "mqtt.topic" && p.text() == "route/"+x.worker+"/request"
	})
	named := len(rest) < len(topic.received)
	if !reflect.DeepEqual(rest, queue.received) || named != (x.worker == "SQS" || x.worker == "MQTT") {
		t.Errorf("%+v: got %v from a topic, and %v from a queue", x, topic.received, queue.received)
	}
}

func hasPart(m []part, p part) bool {
	return slices.ContainsFunc(m, func(other part) bool { return reflect.DeepEqual(other, p) })
}

// String returns the part as the documentation shows it.
func (p part) String() string {
	types := map[string]string{
		"bool": "boolean", "int8": "byte", "int16": "short", "int32": "int", "int64": "long", "uint32": "uint", "uint64": "ulong",
		"float32": "float", "float64": "double", "[]uint8": "binary", "amqp.UUID": "uuid",
	}
	value, typ := strings.ReplaceAll(strconv.Quote(p.text()), `\b`, `\x08`), p.typ
	switch v := p.value.(type) {
	case nil:
		value = "null"
	case map[string]any, []any:
		value = strings.TrimPrefix(fmt.Sprint(v), "map")
	default:
		value = strings.ReplaceAll(value[1:len(value)-1], `\"`, `"`)
	}
	if typ == "" || typ == "String" {
		typ = types[fmt.Sprintf("%T", p.value)]
	}
	text := "`" + p.name + "=" + value + "`"
	if p.field && value == "" {
		text = p.name + " empty"
	} else if p.field {
		text = p.name + " `" + value + "`"
	}
	if typ != "" {
		text += " (" + typ + ")"
	}
	return text
}

// describe lists the parts of m that are not in the plain message.
func describe(m, plain []part) string {
	var all []string
	for _, p := range m {
		if !hasPart(plain, p) {
			all = append(all, p.String())
		}
	}
	if all == nil {
		return "nothing"
	}
	return strings.Join(all, "<br>")
}

func mappingTables(results map[exchange]outcome) string {
	var b strings.Builder
	for _, sender := range protocols() {
		others := slices.DeleteFunc(protocols(), func(p protocol) bool { return p.name == sender.name })
		fmt.Fprintf(&b, "\n### From %s\n\n| Kind | Sent |", sender.name)
		for _, worker := range others {
			fmt.Fprintf(&b, " %s |", worker.name)
		}
		b.WriteString(" Changed by a round trip through |\n" + strings.Repeat("| --- ", len(others)+3) + "|\n")
		for i, s := range sender.samples {
			plain := func(m []part) []part { return m[:len(m)*min(i, 1)] } // the first row shows everything
			fmt.Fprintf(&b, "| %s | %s |", s.name, describe(s.parts, plain(sender.samples[0].parts)))
			var changedBy []string
			for _, worker := range others {
				got, first := results[exchange{sender.name, s.name, worker.name}], results[exchange{sender.name, sender.samples[0].name, worker.name}]
				fmt.Fprintf(&b, " %s |", describe(got.received, plain(first.received)))
				if strings.Contains(s.changedBy, worker.name) {
					changedBy = append(changedBy, worker.name)
				} else if changesType(s.parts, got.returned) {
					changedBy = append(changedBy, worker.name+" (type)")
				}
			}
			fmt.Fprintf(&b, " %s |\n", strings.Join(changedBy, ", "))
		}
	}
	return b.String()
}

// changesType reports whether a part has come back under its name, but not exactly as it was sent.
func changesType(sent, returned []part) bool {
	return slices.ContainsFunc(sent, func(p part) bool {
		return !hasPart(returned, p) && slices.ContainsFunc(returned, func(other part) bool { return other.name == p.name })
	})
}

func checkPage(t *testing.T, tables string) {
	page, err := os.ReadFile(mappingPage)
	check(t, err)
	written, generated, found := strings.Cut(string(page), tablesMark)
	switch {
	case !found:
		t.Errorf("%s lacks the line %s", mappingPage, tablesMark)
	case *update:
		check(t, os.WriteFile(mappingPage, []byte(written+tablesMark+tables), 0o644))
	case generated != tables:
		t.Errorf("the tables in %s differ from the results; run the test with -update and review the change", mappingPage)
	}
}
