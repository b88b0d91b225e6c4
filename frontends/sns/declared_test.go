package sns

import (
	"maps"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/internal/declared"
)

// applyDeclared does what the node does at a start or reload, if no confirmation is needed.
func (b *broker) applyDeclared() {
	b.t.Helper()
	c := b.config
	section := b.plugin.DeclaredSection(&c, b.client)
	survey, err := section.Survey(b.t.Context(), b.declared)
	b.ok(err)
	pass := &declared.Pass{Undo: map[declared.Key]bool{}}
	var leftovers []declared.Departure
	for _, d := range survey.Departures {
		if b.declared.NeedsConfirmation(survey, d, false) {
			leftovers = append(leftovers, d)
		} else {
			pass.Undo[d.Key] = true
		}
	}
	b.ok(section.Apply(b.t.Context(), pass))
	surveys := []declared.Survey{survey}
	b.declared = declared.Memory(maps.Collect(maps.All(b.declared))).Before(surveys, leftovers).After(surveys, pass)
}

func TestEndingWebhookIsDeletedOnceItsMessagesAreSent(t *testing.T) {
	e := new(endpoint)
	server := httptest.NewServer(e)
	defer server.Close()
	hook := Topic{Name: "t", Subscriptions: []Subscription{{URL: configs.SecretURL(server.URL)}}}
	b := (&broker{config: Config{AllowedEndpoints: []string{"127.0.0.1"}, Topics: []Topic{hook}}}).start(t)
	received := func() []posted {
		e.mu.Lock()
		defer e.mu.Unlock()
		return e.requests
	}
	b.eventually("the confirmation", func() bool { return len(received()) == 1 })
	b.call("ConfirmSubscription", "TopicArn="+topicARN+"t", "Token="+received()[0].Token)

	b.config.AllowedEndpoints = nil // makes the message wait
	b.reload()
	b.call("Publish", "TopicArn="+topicARN+"t", "Message=m")
	b.config.Topics = []Topic{{Name: "t"}}
	b.reload()
	b.try("ConfirmSubscription", "TopicArn="+topicARN+"t", "Token="+received()[0].Token)
	b.start(t).equal("state", b.status("").Topics[0].Subscriptions[0].State, stateEnding)

	b.config.AllowedEndpoints = []string{"127.0.0.1"}
	b.reload()
	b.eventually("the deletion", func() bool {
		b.plugin.requestSweep()
		return b.status("").Topics[0].SubscriptionCount == 0
	})
	// A reload can interrupt the post of the confirmation, which is then repeated at the same time as the message.
	b.equal("message arrived", slices.ContainsFunc(received(), func(p posted) bool { return p.Message == "m" }), true)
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
