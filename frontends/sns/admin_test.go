package sns

import (
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/leasemq/broker/core"
)

// rest sends a request such as "PUT /topics/t" to the admin routes. It checks the status and the error code, such as
// "409 definition_exists", and returns the body.
func (b *broker) rest(want, request, body string) string {
	b.t.Helper()
	method, target, _ := strings.Cut(request, " ")
	w := httptest.NewRecorder()
	b.admin.ServeHTTP(w, httptest.NewRequest(method, target, strings.NewReader(body)))
	var failed struct{ Error struct{ Code string } }
	_ = json.Unmarshal(w.Body.Bytes(), &failed)
	if got := strings.TrimSpace(fmt.Sprint(w.Code, " ", failed.Error.Code)); got != want {
		b.t.Fatalf("%s %s: got %s, want %s: %s", request, body, got, want, w.Body)
	}
	return w.Body.String()
}

// firstSubscription returns the path and the status of the first subscription of the topic t.
func (b *broker) firstSubscription() (string, SubscriptionStatus) {
	sub := b.status("name=t").Topics[0].Subscriptions[0]
	return "/topics/t/subscriptions/" + sub.ID, sub
}

func TestOperatorChangesTopicsConditionally(t *testing.T) {
	b := new(broker).start(t)
	at := func() string { return fmt.Sprint("/topics/t.fifo?if_version=", b.status("").Topics[0].Version) }
	b.rest("409 definition_changed", "PUT /topics/t.fifo?if_version=7", `{}`)
	b.rest("204", "PUT /topics/t.fifo?if_version=0", `{}`)
	b.rest("409 definition_exists", "PUT /topics/t.fifo?if_version=0", `{}`)
	first := at()
	b.start(t).equal("version after a restart", at(), first)
	b.call("SetTopicAttributes", "TopicArn="+topicARN+"t.fifo", "AttributeName=DisplayName", "AttributeValue=kept")
	b.rest("409 definition_changed", "PUT "+first, `{}`)
	b.rest("409 definition_changed", "DELETE "+first, "")
	b.rest("204", "PUT "+at(), `{"content_dedup": true, "max_message_bytes": 2048}`)
	r := b.call("GetTopicAttributes", "TopicArn="+topicARN+"t.fifo")
	got := []string{r.attribute("DisplayName"), r.attribute(attrContentDedup), r.attribute(attrMaxBytes)}
	b.equal("attributes", got, "[kept true 2048]")
	b.rest("204", "DELETE "+at(), "")
	b.rest("404 no_definition", "DELETE /topics/t.fifo", "")
	for request, body := range map[string]string{
		"PUT /topics/a.b":            `{}`,
		"PUT /topics/a":              `{"content_dedup": true}`,
		"PUT /topics/b":              `{"max_message_bytes": 1}`,
		"PUT /topics/c":              `{"color": "red"}`,
		"PUT /topics/d?if-version=0": `{}`,
		"PUT /topics/e?if_version=x": `{}`,
	} {
		b.rest("400 invalid_argument", request, body)
	}
	b.equal("topics", len(b.status("").Topics), 0)
}

func TestOperatorsSubscriptionDeliversUnderAnACL(t *testing.T) {
	b := (&broker{users: []string{"ann"}}).start(t)
	const acl = "user ann\ntopic write sns/t\n"
	publish := func(body, total string) {
		const attribute = "MessageAttributes.entry.1."
		b.call("Publish", "TopicArn="+topicARN+"t", "Message="+body,
			attribute+"Name=total", attribute+"Value.DataType=Number", attribute+"Value.StringValue="+total)
	}
	b.setACL(acl)
	b.queues("q")
	const create = "POST /topics/t/subscriptions?if_version=0"
	const large = `{"queue": "q", "raw": true, "filter_policy": "{\"total\": [{\"numeric\": [\">\", 9]}]}"}`
	b.rest("404 no_definition", create, large)
	b.rest("204", "PUT /topics/t", `{}`)
	b.rest("200", create, large)
	b.rest("409 definition_exists", create, `{"queue": "q"}`)
	b.rest("400 invalid_argument", "POST /topics/t/subscriptions", `{"queue": "q"}`)
	b.start(t).setACL(acl)
	publish("small", "1")
	publish("large", "10")
	b.holds("q", "large")

	path, sub := b.firstSubscription()
	b.equal("without an owner", b.plugin.running.Load().Unattributed(b.engine.Client(core.Principal{})), "[]")
	conditional := fmt.Sprint(path, "?if_version=", sub.Version)
	// The policy is valid only together with the scope.
	b.rest("204", "PUT "+conditional,
		`{"raw": true, "filter_policy": "{\"a\": {\"b\": [1]}}", "filter_policy_scope": "MessageBody"}`)
	b.rest("409 definition_changed", "PUT "+conditional, `{}`)
	b.rest("409 definition_changed", "DELETE "+conditional, "")
	publish(`{"a":{"b":1}}`, "1")
	b.rest("204", "DELETE "+path, "")
	publish(`{"a":{"b":1},"late":1}`, "1")
	b.holds("q", `{"a":{"b":1}}`)
	b.rest("409 definition_changed", "PUT "+conditional, `{}`)
	b.rest("404 no_definition", "PUT "+path, `{}`)
}

func TestOperatorGetsTheChecksOfTheSNSAPI(t *testing.T) {
	b := &broker{users: []string{"ann"}, endpoints: new(endpoint)}
	b.config.Topics = []Topic{{Name: "t", Subscriptions: []Subscription{{Queue: "declared"}}}}
	b.start(t).setACL("user ann\ntopic read sns/t\nqueue all ann*\n")
	for body, want := range map[string]string{
		`{"queue": "sns/http/x"}`:                       "",
		`{"queue": "q.fifo"}`:                           "FIFO",
		`{"queue": "q", "filter_policy": "["}`:          "filter_policy:",
		`{"queue": "q", "dead_letter_queue": "d.fifo"}`: "dead_letter_queue:",
		`{}`: "either queue or url",
	} {
		if got := b.rest("400 invalid_argument", "POST /topics/t/subscriptions", body); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %q", body, got, want)
		}
	}
	refusal := b.rest("403 forbidden", "POST /topics/t/subscriptions", `{"url": "http://127.0.0.1:1/secret"}`)
	b.equal("the refusal names the setting", strings.Contains(refusal, "sns.allowed_endpoints"), true)
	declared, _ := b.firstSubscription()
	b.rest("409 from_file", "PUT "+declared, `{}`)
	b.rest("409 from_file", "DELETE "+declared, "")
	b.rest("409 from_file", "PUT /topics/t", `{}`)
	b.rest("409 from_file", "DELETE /topics/t", "")

	arn := b.subscribe("TopicArn="+topicARN+"t", "ann")
	path, _ := b.firstSubscription()
	b.rest("403 forbidden", "PUT "+path, `{"dead_letter_queue": "other"}`)
	b.rest("204", "PUT "+path, `{"dead_letter_queue": "ann-dead"}`)
	_, sub := b.firstSubscription()
	b.equal("user and dead-letter queue", []string{sub.User, sub.DeadLetterQueue}, "[ann ann-dead]")
	if id := arn[strings.LastIndex(arn, ":")+1:]; strings.Contains(b.rest("200", "GET /topics", ""), id) {
		t.Error("the list reveals the secret ID")
	}
}

func TestAdminListsAreSearchedSortedAndPaged(t *testing.T) {
	b := new(broker).start(t)
	for _, name := range []string{"a", "b", "c", "d"} {
		b.topic(name)
	}
	topic := b.topic("Orders")
	b.subscribe(topic, "first")
	b.subscribe(topic, "second")
	b.subscribe("TopicArn="+topicARN+"d", "first")
	for query, want := range map[string]string{
		"limit=2":                        "[Orders a] a {5 0 }",
		"limit=2&after=c":                "[d]  {5 4 a}",
		"limit=2&after=c&reverse=true":   "[b a] a {5 2 }",
		"search=oRD":                     "[Orders]  {1 0 }",
		"queue=first&sort=subscriptions": "[Orders d]  {2 0 }",
	} {
		list := b.status(query)
		var names []string
		for _, topic := range list.Topics {
			names = append(names, topic.Name)
		}
		b.equal(query, fmt.Sprintf("%v %s %v", names, list.Next, list.Count), want)
	}
	brief := b.status("name=Orders&brief=true").Topics[0]
	b.equal("listed and counted subscriptions", []int{len(brief.Subscriptions), brief.SubscriptionCount}, "[0 2]")
	var list SubscriptionList
	const first = "GET /topics/Orders/subscriptions?limit=1&sort=failed"
	b.ok(json.Unmarshal([]byte(b.rest("200", first, "")), &list))
	b.ok(json.Unmarshal([]byte(b.rest("200", first+"&after="+url.QueryEscape(list.Next), "")), &list))
	b.equal("second page", []any{list.Subscriptions[0].Endpoint, list.Count}, "[second {2 1 }]")
	b.rest("400 invalid_argument", "GET /topics?sort=color", "")
}

func TestOperatorSubscribesAnEndpoint(t *testing.T) {
	e := new(endpoint)
	server := httptest.NewServer(e)
	t.Cleanup(server.Close)
	b := (&broker{config: Config{AllowedEndpoints: []string{"127.0.0.1"}}}).start(t)
	topic := b.topic("t")
	b.rest("200", "POST /topics/t/subscriptions", `{"url": "`+server.URL+`"}`)
	_, query, _ := strings.Cut(e.next(b).SubscribeURL, "?")
	b.expect(b.visit(b.url+"/?"+query), "200")
	b.call("Publish", topic, "Message=hello")
	b.equal("message", e.next(b).Message, "hello")
	path, _ := b.firstSubscription()
	b.rest("204", "DELETE "+path, "")
	b.equal("subscriptions", b.status("").Topics[0].SubscriptionCount, 0)
}
