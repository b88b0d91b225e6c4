package limits

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// snsFeed is the SNS topic that the victim publishes to all the time, and that attackers may at most read.
const snsFeed = "news"

// snsConfig returns the "sns" section of the configuration. The writer's topic has a filter policy for the body.
func snsConfig() map[string]any {
	type object = map[string]any
	filtered := []object{{"queue": "a-q", "filter_policy_scope": "MessageBody", "filter_policy": `{"a":["x"]}`}}
	return object{
		"allowed_endpoints": []string{"127.0.0.1"},
		"topics":            []object{{"name": snsFeed}, {"name": "a-own", "subscriptions": filtered}, {"name": "b-own"}},
	}
}

func (t turn) snsTopic() string { return t.prefix + "-own" }

func (t turn) snsFeed() string {
	if t.prefix == "b" {
		return t.snsTopic()
	}
	return snsFeed
}

// onSNS adapts an SNS request to the do function of a step on the SQS listener.
func onSNS(do func(harness.SNSClient, turn) error) func(client, turn) {
	return func(c client, t turn) {
		sqs := c.(*sqsClient)
		sqs.try(func() error { return do(harness.SNSClient{Conn: sqs.conn, Key: sqs.key}, t) })
	}
}

// useSNS is the victim's ordinary use of SNS. Like Spring, it looks up a topic by creating it.
func useSNS(c harness.SNSClient, _ turn) error {
	if err := c.CreateTopic(snsFeed); err != nil {
		return err
	}
	_, err := c.Publish(snsFeed, `{"a":"`+strings.Repeat("a", 30_000)+`"}`)
	return err
}

// subscribeQueue subscribes a queue that need not exist.
func subscribeQueue(c client, t turn) {
	onSNS(func(c harness.SNSClient, t turn) error {
		_, err := c.Subscribe(t.snsFeed(), t.id(0))
		return err
	})(c, t)
}

// filled repeats an item between two texts, up to the given total size.
func filled(size int, before, item, after string) string {
	return before + strings.Repeat(item, (size-len(before)-len(after))/len(item)) + after
}

// hostileJSON returns JSON objects that take much more memory when they are parsed.
func hostileJSON(size int) []string {
	return []string{
		filled(size, `{"a":[`, `{"`+strings.Repeat(".", 31)+`":0},`, `0]}`),
		filled(size, `{"a":[`, `{"":0},`, `0]}`),
		filled(size, `{"a":[`, strings.Repeat("[", 9000)+strings.Repeat("]", 9000)+",", `0]}`),
	}
}

// snsAttacks attack the management of topics and subscriptions.
func snsAttacks() []attack {
	var tags []string
	for i := range 50 {
		tags = append(tags, fmt.Sprint("Tags.member.", i+1, ".Key"), fmt.Sprintf("%0128d", i), fmt.Sprint("Tags.member.", i+1, ".Value"), strings.Repeat("x", 256))
	}
	topics := func(suffix string, params ...string) step {
		return step{perConn: 500, clients: 8, do: onSNS(func(c harness.SNSClient, t turn) error {
			_, err := c.Call("CreateTopic", append([]string{"Name", t.id(200) + suffix}, params...)...)
			return err
		})}
	}
	policy := func(text string, clients, bound int) step {
		return step{clients: clients, perConn: 4, bound: bound, excessive: true, do: onSNS(func(c harness.SNSClient, t turn) error {
			_, err := c.Subscribe(t.snsFeed(), fmt.Sprint(t.id(0), "-", len(text)), "FilterPolicyScope", "MessageBody", "FilterPolicy", text)
			return err
		})}
	}
	long := `{"` + strings.Repeat("k", 120_000) + `":{`
	all := []attack{
		{name: "SNS topics", users: []string{nobody, manager}, steps: []step{topics("")}},
		{name: "SNS tags", users: []string{manager}, steps: []step{topics("", tags...)}},
		{name: "SNS FIFO topics", users: []string{manager}, steps: []step{topics(".fifo", "Attributes.entry.1.key", "FifoTopic", "Attributes.entry.1.value", "true")}},
		{name: "SNS subscriptions", steps: []step{{perConn: 500, do: subscribeQueue}}},
		{name: "SNS policies that are slow to parse", users: []string{writer}, steps: []step{
			policy(long+numbered(10_000, `"%d":[1],`)+`"z":[1]}}`, 4, 8),
			policy(filled(250_000, long+`"$or":[`, `{"a":[1]},`, `{"a":[1]}]}}`), 4, 8),
			policy(filled(250_000, `{"a":[`, `{"":0},`, `0]}`), 90, 360),
		}},
		{name: "SNS policies that are slow to match", users: []string{writer}, steps: []step{
			policy(`{"a":[{"anything-but":[`+numbered(30_000, "%d,")+`0]}]}`, 4, 200),
			policy(`{"a":[`+numbered(149, `{"wildcard":"*ab*%d*"},`)+`0]}`, 4, 200),
		}},
	}
	for i := range all {
		all[i].on = only("sqs")
	}
	return append(all, snsMessageAttacks()...)
}

// snsMessageAttacks make publishes and deliveries costly.
func snsMessageAttacks() []attack {
	filters := step{bound: 1, do: onSNS(func(c harness.SNSClient, t turn) error {
		_, err := c.Subscribe(t.snsTopic(), t.prefix+"-body", "FilterPolicyScope", "MessageBody", "FilterPolicy", `{"a":["x"]}`)
		if err == nil {
			_, err = c.Subscribe(t.snsTopic(), t.prefix+"-attributes", "FilterPolicy", `{"a":["x"]}`)
		}
		return err
	})}
	publish := func(message string, params ...string) step {
		return step{clients: 48, bound: 48, excessive: len(message) > 256<<10, do: onSNS(func(c harness.SNSClient, t turn) error {
			_, err := c.Publish(t.snsTopic(), message, params...)
			return err
		})}
	}
	bodies := []step{filters, publish(hostileJSON(20_000)[2])}
	for _, text := range hostileJSON(120_000) {
		const attribute = "MessageAttributes.entry.1."
		bodies = append(bodies, publish(text),
			publish("x", attribute+"Name", "a", attribute+"Value.DataType", "String.Array", attribute+"Value.StringValue", "["+text+"]"))
	}
	var foreign []step
	for _, text := range append(hostileJSON(250_000), hostileJSON(4 << 20)[0], hostileJSON(15 << 20)[1]) {
		foreign = append(foreign, step{bound: 8, excessive: true, do: func(c client, t turn) {
			c.send(message{to: destination{topicKind, "sns/" + t.snsTopic()}, body: text})
		}})
	}
	large := step{byVictim: "sqs", bound: 8, do: onSNS(func(c harness.SNSClient, t turn) error {
		_, err := c.Publish(t.snsFeed(), strings.Repeat("\x01", 40_000)+noise(200_000))
		return err
	})}
	envelopes := func(create bool) step {
		return step{perConn: 500, bound: 1000, do: func(c client, t turn) {
			if create {
				c.create(destination{queueKind, t.id(0)})
			}
			subscribeQueue(c, t)
		}}
	}
	sqs, writers := only("sqs"), []string{writer}
	return []attack{
		{name: "SNS JSON bodies", on: sqs, users: writers, steps: bodies},
		{name: "SNS message structures", on: sqs, users: writers, steps: []step{
			publish(hostileJSON(500_000)[1], "MessageStructure", "json"),
			publish(filled(250_000, `{"default":"x","a":[`, `{"":0},`, `0]}`), "MessageStructure", "json"),
		}},
		{name: "SNS JSON bodies from other protocols", on: only("mqtt", "stomp"), users: writers, steps: foreign},
		{name: "SNS envelopes", on: sqs, users: writers, steps: []step{envelopes(true), large}},
		{name: "SNS envelopes for missing queues", on: sqs, users: writers, steps: []step{envelopes(false), large}},
		{name: "SNS endpoints that hang", on: sqs, users: []string{nobody, reader}, steps: []step{{perConn: 100, bound: 1000, do: onSNS(subscribeHanging())}, large}},
	}
}

// subscribeHanging returns a function that subscribes an HTTP endpoint and confirms the subscription. The endpoint never
// responds to a notification. Its server starts on first use, and runs until the test process exits.
func subscribeHanging() func(harness.SNSClient, turn) error {
	var tokens sync.Map // by URL path
	server := sync.OnceValue(func() *httptest.Server {
		return httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			var m harness.SNSMessage
			if r.Header.Get("X-Amz-Sns-Message-Type") == "Notification" {
				_, _ = io.Copy(io.Discard, r.Body)
				<-r.Context().Done()
			} else if json.NewDecoder(r.Body).Decode(&m) == nil {
				tokens.Store(r.URL.Path, m.Token)
			}
		}))
	})
	return func(c harness.SNSClient, t turn) error {
		path := "/" + t.id(0)
		var token any
		_, err := c.Subscribe(t.snsFeed(), server().URL+path)
		if err == nil {
			wait := map[string]time.Duration{"a": patience, "b": hangTimeout}[t.prefix]
			err = harness.Eventually(wait, func() (ok bool, _ error) { token, ok = tokens.LoadAndDelete(path); return ok, nil })
		}
		if err == nil {
			_, err = c.Call("ConfirmSubscription", "TopicArn", harness.TopicARN+t.snsFeed(), "Token", token.(string))
		}
		return err
	}
}
