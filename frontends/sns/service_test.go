package sns

import (
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
)

func TestRestartKeepsEveryChange(t *testing.T) {
	b := new(broker).start(t)
	topic, deleted := b.topic("t", "@DisplayName=d", "Tags.member.1.Key=k"), b.topic("deleted")
	sub := b.subscribe(topic, "q", raw, redrive("dead"))
	b.call("Subscribe", topic, "Protocol=email", "Endpoint=ann@example.com")
	b.subscribe(deleted, "q")
	b.call("Unsubscribe", b.subscribe(topic, "unsubscribed"))
	b.call("DeleteTopic", deleted)
	state := func() any {
		return [][]string{
			b.call("ListTopics").all("TopicArn"), b.call("ListSubscriptions").all("SubscriptionArn"), b.call("GetTopicAttributes", topic).all("value"),
			b.call("GetSubscriptionAttributes", sub).all("value"), b.call("ListTagsForResource", "ResourceArn="+topicARN+"t").all("Key"),
		}
	}
	before := state()
	b.start(t).equal("state", state(), before)
	r := b.call("GetTopicAttributes", topic)
	b.equal("counts", r.attribute("SubscriptionsConfirmed")+r.attribute("SubscriptionsPending"), "11")
	b.call("Publish", b.topic("deleted"), "Message=lost")
	b.call("Publish", topic, "Message=m")
	b.holds("q", "m")
	b.holds("unsubscribed")
}

func TestDisabledServiceKeepsItsSubscriptions(t *testing.T) {
	b := new(broker).start(t)
	b.subscribe(b.topic("t"), "q", raw)
	for _, b.disabled = range []bool{true, false} {
		b.start(t)
		m := core.Message{Body: fmt.Append(nil, "disabled=", b.disabled)}
		must(b.client.PublishTopic(t.Context(), core.TopicPublish{Topic: "sns/t", Messages: []core.Message{m}}, nil))
		if r := b.try("ListTopics"); b.disabled && (r.status != 400 || !strings.Contains(r.body, "sns.enabled")) {
			t.Errorf("got %v, want an error that names the setting", r)
		}
	}
	b.holds("q", "disabled=false")
}

func (b *broker) status(query string) (list TopicList) {
	b.t.Helper()
	b.eventually("the plugin to run", func() bool { return b.plugin.running.Load() != nil })
	w := httptest.NewRecorder()
	b.admin.ServeHTTP(w, httptest.NewRequest("GET", "/topics?"+query, nil))
	b.ok(json.Unmarshal(w.Body.Bytes(), &list))
	return list
}

func TestSubscriptionKeepsTheTimeOfItsConfirmation(t *testing.T) {
	b := new(broker).start(t)
	confirmedAt := func() time.Time { return b.status("name=t").Topics[0].Subscriptions[0].ConfirmedAt }
	before := time.Now().Truncate(time.Millisecond)
	sub := b.subscribe(b.topic("t"), "q")
	first := confirmedAt()
	if first.Before(before) || first.After(time.Now()) {
		t.Fatalf("confirmed at %v, but subscribed at %v", first, before)
	}
	b.eventually("the clock to advance", func() bool { return time.Since(first) > time.Millisecond })
	b.call("SetSubscriptionAttributes", sub, "AttributeName=RawMessageDelivery", "AttributeValue=true")
	b.start(t).equal("time after a change and a restart", confirmedAt(), first)
}

func TestListsHavePages(t *testing.T) {
	b := (&broker{endpoints: new(endpoint)}).start(t)
	const policy = `@FilterPolicy={"a":[1]}`
	subscribe := func(topic string, i int) response {
		return b.try("Subscribe", topic, "Protocol=sqs", fmt.Sprint("Endpoint=", queueARN, i), policy)
	}
	topic := b.topic("t")
	for i := range maxFilterPolicies {
		b.expect(subscribe(topic, i), "200")
		if i < pageSize {
			b.expect(subscribe(b.topic(fmt.Sprint("t", i)), i), "200")
		}
	}
	b.expect(subscribe(topic, -1), "403 FilterPolicyLimitExceeded")
	for action, want := range map[string]string{"ListTopics": "[100 1] 101", "ListSubscriptions": "[100 100 100] 300", "ListSubscriptionsByTopic": "[100 100] 200"} {
		var sizes []int
		var all []string
		for next := ""; next != "" || sizes == nil; {
			r := b.call(action, topic, "NextToken="+next)
			page := r.all("SubscriptionArn")
			if page == nil {
				page = r.all("TopicArn")
			}
			sizes, all, next = append(sizes, len(page)), append(all, page...), r.get("NextToken")
		}
		slices.Sort(all)
		b.equal("pages and distinct items of "+action, fmt.Sprint(sizes, len(slices.Compact(all))), want)
	}
	first := b.status("")
	b.equal("pages of the admin API", []int{len(first.Topics), len(b.status("after=" + first.Next).Topics)}, "[100 1]")
	b.equal("missing queue", b.status("name=t1").Topics[0].Subscriptions[0].QueueMissing, true)
}

func TestDeclaredTopicsFollowTheConfiguration(t *testing.T) {
	b := &broker{config: Config{Topics: []Topic{
		{Name: "t", Attributes: map[string]string{"DisplayName": "d"}, Subscriptions: []Subscription{{Queue: "kept"}, {Queue: "removed", Raw: true}}},
		{Name: "t.fifo"},
	}}}
	b.start(t).queues("kept", "removed", "added")
	topic := "TopicArn=" + topicARN + "t"
	kept := b.subscribe(topic, "kept")
	b.subscribe(topic, "manual", raw)
	b.call("Publish", topic, "Message=a")
	b.equal("message", b.envelope("kept").Message, "a")

	b.config.Topics = []Topic{{Name: "t", Subscriptions: []Subscription{{Queue: "kept", Raw: true}, {Queue: "added", Raw: true}}}}
	b.reload()
	b.eventually("the reload", func() bool { return !strings.Contains(b.call("ListSubscriptions").body, "removed") })
	b.call("Publish", topic, "Message=b")
	b.start(t).call("Publish", topic, "Message=c")
	b.holds("removed", "a")
	b.holds("kept", "b", "c")
	b.holds("added", "b", "c")
	b.holds("manual", "a", "b", "c")
	b.call("GetSubscriptionAttributes", kept)
	b.equal("display name", b.call("GetTopicAttributes", topic).attribute("DisplayName"), "")
	b.equal("FifoTopic", b.call("GetTopicAttributes", topic+".fifo").attribute("FifoTopic"), "true")
}

func TestValidate(t *testing.T) {
	topics := func(list ...Topic) Config { return Config{Enabled: true, Topics: list} }
	subs := func(list ...Subscription) Config { return topics(Topic{Name: "t", Subscriptions: list}) }
	for want, c := range map[string]Config{
		"sns.allowed_endpoints: invalid entry":     {AllowedEndpoints: []string{"http://example.com"}},
		"sns.topics: topics cannot be declared":    {Topics: []Topic{{Name: "t"}}},
		"sns.topics[0]: invalid name":              topics(Topic{Name: "a.b"}),
		"sns.topics[1]: duplicate topic":           topics(Topic{Name: "t"}, Topic{Name: "t"}),
		"sns.topics[0]: SignatureVersion":          topics(Topic{Name: "t", Attributes: map[string]string{"SignatureVersion": "3"}}),
		"subscriptions[0]: set either":             subs(Subscription{Queue: "q", URL: "http://example.com"}),
		"subscriptions[0]: invalid url":            subs(Subscription{URL: "ftp://example.com"}),
		"subscriptions[0]: filter_policy":          subs(Subscription{Queue: "q", FilterPolicy: "{"}),
		"subscriptions[0]: delivery_policy":        subs(Subscription{URL: "http://example.com", DeliveryPolicy: "{"}),
		"subscriptions[1]: duplicate subscription": subs(Subscription{Queue: "q"}, Subscription{Queue: "q", Raw: true}),
	} {
		if got := fmt.Sprint(c.Validate()); !strings.Contains(got, want) {
			t.Errorf("got error %s, want it to contain %q", got, want)
		}
	}
}

func TestUserLeavesSubscriptionsToOthers(t *testing.T) {
	var shared topic
	for _, c := range []struct {
		user *access.User
		want int
	}{{&access.User{Name: "ann"}, 7500}, {&access.User{Name: "bob"}, 1875}, {nil, 625}} {
		n := 0
		for ; shared.admit(c.user) == nil; n++ {
			shared.subscriptions = append(shared.subscriptions, &subscription{subscriptionRecord: subscriptionRecord{User: c.user}})
		}
		if n != c.want {
			t.Errorf("user %v got %d subscriptions, want %d", c.user, n, c.want)
		}
	}
}
