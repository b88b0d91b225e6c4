package sns

import (
	"log/slog"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

func TestAbsentTopicsSettingRemovesNothing(t *testing.T) {
	b := &broker{config: Config{Topics: []Topic{{Name: "t", Subscriptions: []Subscription{{Queue: "q", Raw: true}}}}}}
	b.start(t).queues("q")
	b.call("ListTopics")
	b.config.Topics = nil
	b.start(t).call("Publish", "TopicArn="+topicARN+"t", "Message=m")
	b.holds("q", "m")
}

func TestRemovalOfADeclaredSubscriptionIsLogged(t *testing.T) {
	b := &broker{config: Config{Topics: []Topic{{Name: "t", Subscriptions: []Subscription{{Queue: "q"}}}}}}
	b.start(t).status("")
	var log strings.Builder
	s := b.plugin.running.Load()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.host.Logger = slog.New(slog.NewTextHandler(&log, nil))
	s.declared.Store(&[]Topic{{Name: "t"}})
	s.applyDeclared(t.Context())
	if len(s.subscriptions) > 0 || !strings.Contains(log.String(), "topic=t protocol=sqs endpoint=q") {
		t.Errorf("%d subscriptions remain, and the log is %q", len(s.subscriptions), &log)
	}
}

func TestAbsentAllowListKeepsTheMessagesOfWebhooks(t *testing.T) {
	e := new(endpoint)
	server := httptest.NewServer(e)
	defer server.Close()
	allowed := []string{"127.0.0.1"}
	b := (&broker{config: Config{AllowedEndpoints: allowed}}).start(t)
	topic := b.topic("t")
	b.call("Subscribe", topic, "Protocol=http", "Endpoint="+server.URL,
		`@DeliveryPolicy={"healthyRetryPolicy":{"numRetries":0,"minDelayTarget":1,"maxDelayTarget":1}}`)
	received := func() []posted {
		e.mu.Lock()
		defer e.mu.Unlock()
		return e.requests
	}
	b.eventually("the confirmation", func() bool { return len(received()) == 1 })
	b.visit(received()[0].SubscribeURL)

	b.config.AllowedEndpoints = nil
	b.start(t).call("Publish", topic, "Message=m")
	b.eventually("a refused attempt", func() bool { return b.status("").Topics[0].Subscriptions[0].LastErrorAt != time.Time{} })
	b.config.AllowedEndpoints = allowed
	b.reload()
	b.eventually("the delivery", func() bool { return received()[len(received())-1].Message == "m" })
}
