package crossprotocol

import (
	"bytes"
	"crypto/md5"
	"encoding/binary"
	"encoding/json"
	"encoding/xml"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// headers holds the attributes of a message by name.
type headers = map[string]string

// traceClient sends and receives messages with attributes over one protocol.
type traceClient struct {
	name     string
	protocol string // network.protocol.name in spans; empty for the admin API
	send     func(t *testing.T, n *harness.Node, queue, body string, h headers)
	// publish publishes a retained message to a topic.
	publish func(t *testing.T, n *harness.Node, topic, body string, h headers)
	// receive waits for count messages, and returns their attributes by message body.
	receive func(t *testing.T, n *harness.Node, queue string, count int) map[string]headers
}

func traceClients() []traceClient {
	return []traceClient{
		amqpTraceClient(),
		{"sqs-json", "sqs", sendSQSJSON, throughForwarding(sendSQSJSON), receiveSQSJSON},
		{"sqs-query", "sqs", sendSQSQuery, throughForwarding(sendSQSQuery), receiveSQSQuery},
		{
			"stomp", "stomp",
			func(t *testing.T, n *harness.Node, queue, body string, h headers) {
				harness.DialSTOMP(t, n.STOMP).Must(t, "SEND", body, pairs(h, "destination", "/queue/"+queue)...)
			},
			func(t *testing.T, n *harness.Node, topic, body string, h headers) {
				harness.DialSTOMP(t, n.STOMP).Must(t, "SEND", body, pairs(h, "destination", "/topic/"+strings.ReplaceAll(topic, "/", "."), "retain", "true")...)
			},
			func(t *testing.T, n *harness.Node, queue string, count int) map[string]headers {
				return receiveSTOMP(t, n, "/queue/"+queue, count)
			},
		},
		{
			"mqtt", "mqtt",
			func(t *testing.T, n *harness.Node, queue, body string, h headers) {
				publishMQTT(t, n, harness.Publication{Topic: topicOf(t, n, queue), Body: body}, pairs(h)...)
			},
			func(t *testing.T, n *harness.Node, topic, body string, h headers) {
				publishMQTT(t, n, harness.Publication{Topic: topic, Body: body, Retain: true}, pairs(h)...)
			},
			func(t *testing.T, n *harness.Node, queue string, count int) map[string]headers {
				return receiveMQTT(t, n, "$queue/"+queue, count)
			},
		},
		{
			"rest", "",
			func(t *testing.T, n *harness.Node, queue, body string, h headers) {
				postREST(t, n, "queues/"+queue+"/messages", adminapi.PublishRequest{Messages: restMessage(body, h)}, nil)
			},
			func(t *testing.T, n *harness.Node, topic, body string, h headers) {
				postREST(t, n, "topics/messages", adminapi.TopicRequest{Topic: topic, Retain: true, Messages: restMessage(body, h)}, nil)
			},
			func(t *testing.T, n *harness.Node, queue string, count int) map[string]headers {
				return restHeaders(receiveREST(t, n, queue, count))
			},
		},
		{
			"cli", "",
			func(t *testing.T, n *harness.Node, queue, body string, h headers) {
				harness.CLI(t, n, attributeFlags(h, "pub", queue, body)...)
			},
			func(t *testing.T, n *harness.Node, topic, body string, h headers) {
				harness.CLI(t, n, attributeFlags(h, "topic", "pub", topic, body, "--retain")...)
			},
			receiveCLI,
		},
	}
}

// pairs appends the names and values of h to list.
func pairs(h headers, list ...string) []string {
	for _, name := range slices.Sorted(maps.Keys(h)) {
		list = append(list, name, h[name])
	}
	return list
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func sqsURL(n *harness.Node, queue string) string { return n.URL() + "/000000000000/" + queue }

// throughForwarding adapts an SQS sender to topics, which SQS reaches through a queue that has publish_topic set.
func throughForwarding(send func(*testing.T, *harness.Node, string, string, headers)) func(*testing.T, *harness.Node, string, string, headers) {
	return func(t *testing.T, n *harness.Node, topic, body string, h headers) {
		queue := "to-" + strings.ReplaceAll(topic, "/", "-")
		harness.CLI(t, n, "queue", "create", queue, "--publish-topic", topic)
		h = maps.Clone(h)
		h["mqtt.retain"] = "true"
		send(t, n, queue, body, h)
	}
}

// checkDigest compares MD5OfMessageAttributes with the digest that an AWS SDK computes.
func checkDigest(t *testing.T, got string, attributes map[string]harness.SQSAttribute) {
	t.Helper()
	var b []byte
	field := func(s string) { b = append(binary.BigEndian.AppendUint32(b, uint32(len(s))), s...) }
	for _, name := range slices.Sorted(maps.Keys(attributes)) {
		a, transport := attributes[name], byte(1)
		if a.DataType == "Binary" {
			a.StringValue, transport = string(a.BinaryValue), 2
		}
		field(name)
		field(a.DataType)
		b = append(b, transport)
		field(a.StringValue)
	}
	if want := fmt.Sprintf("%x", md5.Sum(b)); len(attributes) > 0 && got != want {
		t.Errorf("MD5OfMessageAttributes is %s, want %s for %v", got, want, attributes)
	}
}

func sqsAttributes(h headers) map[string]harness.SQSAttribute {
	attributes := map[string]harness.SQSAttribute{}
	for name, value := range h {
		attributes[name] = harness.SQSAttribute{DataType: "String", StringValue: value}
	}
	return attributes
}

func sqsHeaders(t *testing.T, digest string, attributes map[string]harness.SQSAttribute) headers {
	t.Helper()
	checkDigest(t, digest, attributes)
	h := headers{}
	for name, a := range attributes {
		h[name] = a.StringValue
	}
	return h
}

func sendSQSJSON(t *testing.T, n *harness.Node, queue, body string, h headers) {
	var out struct{ MD5OfMessageAttributes string }
	in := harness.SQSSend{QueueUrl: sqsURL(n, queue), MessageBody: body, MessageAttributes: sqsAttributes(h)}
	must(t, harness.DialSQS(t, n).Call("SendMessage", in, &out))
	checkDigest(t, out.MD5OfMessageAttributes, in.MessageAttributes)
}

func receiveSQSJSON(t *testing.T, n *harness.Node, queue string, count int) map[string]headers {
	got, client := map[string]headers{}, harness.DialSQS(t, n)
	for range count {
		var out struct {
			Messages []struct {
				harness.SQSMessage
				MD5OfMessageAttributes string
			}
		}
		must(t, client.Call("ReceiveMessage", harness.ReceiveInput(sqsURL(n, queue), 1, 20), &out))
		for _, m := range out.Messages {
			got[m.Body] = sqsHeaders(t, m.MD5OfMessageAttributes, m.MessageAttributes)
		}
	}
	return got
}

// post returns the body of a successful response.
func post(t *testing.T, url, contentType string, body []byte) []byte {
	t.Helper()
	res, err := http.Post(url, contentType, bytes.NewReader(body))
	must(t, err)
	defer res.Body.Close()
	out, err := io.ReadAll(res.Body)
	if err != nil || res.StatusCode/100 != 2 {
		t.Fatalf("POST %s: status %d, error %v: %s", url, res.StatusCode, err, out)
	}
	return out
}

func postQuery(t *testing.T, n *harness.Node, queue string, form url.Values, out any) {
	t.Helper()
	must(t, xml.Unmarshal(post(t, sqsURL(n, queue), "application/x-www-form-urlencoded", []byte(form.Encode())), out))
}

func sendSQSQuery(t *testing.T, n *harness.Node, queue, body string, h headers) {
	form := url.Values{"Action": {"SendMessage"}, "MessageBody": {body}}
	for i, name := range slices.Sorted(maps.Keys(h)) {
		prefix := fmt.Sprintf("MessageAttribute.%d.", i+1)
		form.Set(prefix+"Name", name)
		form.Set(prefix+"Value.DataType", "String")
		form.Set(prefix+"Value.StringValue", h[name])
	}
	var out struct {
		Digest string `xml:"SendMessageResult>MD5OfMessageAttributes"`
	}
	postQuery(t, n, queue, form, &out)
	checkDigest(t, out.Digest, sqsAttributes(h))
}

func receiveSQSQuery(t *testing.T, n *harness.Node, queue string, count int) map[string]headers {
	got := map[string]headers{}
	for range count {
		var out struct {
			Message struct {
				Body, MD5OfMessageAttributes string
				MessageAttribute             []struct {
					Name  string
					Value harness.SQSAttribute
				}
			} `xml:"ReceiveMessageResult>Message"`
		}
		postQuery(t, n, queue, url.Values{"Action": {"ReceiveMessage"}, "WaitTimeSeconds": {"20"}, "MessageAttributeName.1": {"All"}}, &out)
		attributes := map[string]harness.SQSAttribute{}
		for _, a := range out.Message.MessageAttribute {
			attributes[a.Name] = a.Value
		}
		got[out.Message.Body] = sqsHeaders(t, out.Message.MD5OfMessageAttributes, attributes)
	}
	return got
}

func receiveSTOMP(t *testing.T, n *harness.Node, destination string, count int) map[string]headers {
	got, client := map[string]headers{}, harness.DialSTOMP(t, n.STOMP)
	client.Must(t, "SUBSCRIBE", "", "id", "1", "destination", destination)
	for range count {
		m := client.Next(t)
		got[m.Body] = m.Headers
	}
	return got
}

// topicOf binds the queue to a topic and returns the topic. MQTT clients can reach a queue only through a binding.
func topicOf(t *testing.T, n *harness.Node, queue string) string {
	postREST(t, n, "topics/bindings", headers{"filter": "to/" + queue, "queue": queue}, nil)
	return "to/" + queue
}

// publishMQTT publishes m with user properties, which are given as alternating names and values.
func publishMQTT(t *testing.T, n *harness.Node, m harness.Publication, properties ...string) {
	edit := m.Edit
	m.Edit = func(p *packets.Properties) {
		for pair := range slices.Chunk(properties, 2) {
			p.User = append(p.User, packets.User{Key: pair[0], Value: pair[1]})
		}
		if edit != nil {
			edit(p)
		}
	}
	harness.DialMQTT(t, n.MQTT, harness.MQTTSession{CleanStart: true}).MustPublish(t, m)
}

func receiveMQTT(t *testing.T, n *harness.Node, filter string, count int) map[string]headers {
	got, client := map[string]headers{}, harness.DialMQTT(t, n.MQTT, harness.MQTTSession{CleanStart: true})
	client.Subscribe(t, filter, 1)
	for range count {
		m, h := client.Next(t), headers{}
		for _, p := range slices.Backward(m.Properties.User) { // backward, so that the first of repeated names remains
			h[p.Key] = p.Value
		}
		got[string(m.Payload)] = h
	}
	return got
}

func postREST(t *testing.T, n *harness.Node, path string, in, out any) {
	t.Helper()
	body, err := json.Marshal(in)
	must(t, err)
	body = post(t, "http://"+n.Admin+"/api/v1/"+path, "application/json", body)
	if out != nil {
		must(t, json.Unmarshal(body, out))
	}
}

func restMessage(body string, h headers) []adminapi.NewMessage {
	m := adminapi.NewMessage{Body: body}
	for name, value := range h {
		m.Attributes = append(m.Attributes, adminapi.Attribute{Name: name, Value: value})
	}
	return []adminapi.NewMessage{m}
}

func receiveREST(t *testing.T, n *harness.Node, queue string, count int) (all []adminapi.Message) {
	for range count {
		var out adminapi.MessageList
		postREST(t, n, "queues/"+queue+"/receive", map[string]string{"wait": "20s"}, &out)
		all = append(all, out.Messages...)
	}
	return all
}

func restHeaders(list []adminapi.Message) map[string]headers {
	got := map[string]headers{}
	for _, m := range list {
		got[m.Body] = headers{}
		for _, a := range slices.Backward(m.Attributes) { // backward, so that the first of repeated names remains
			got[m.Body][a.Name] = a.Value
		}
	}
	return got
}

func attributeFlags(h headers, args ...string) []string {
	for name, value := range h {
		args = append(args, "--attribute", name+"="+value)
	}
	return args
}

func receiveCLI(t *testing.T, n *harness.Node, queue string, count int) map[string]headers {
	lines := json.NewDecoder(strings.NewReader(harness.CLI(t, n, "receive", queue, "--count", strconv.Itoa(count), "--timeout", "20s", "-o", "json")))
	list := make([]adminapi.Message, count)
	for i := range list {
		must(t, lines.Decode(&list[i]))
	}
	return restHeaders(list)
}
