package sns

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/settings"
)

const noRetries = `@DeliveryPolicy={"healthyRetryPolicy":{"numRetries":0}}`

func (b *broker) lacks(queue string) {
	b.t.Helper()
	if _, err := b.client.Queue(b.t.Context(), queue); !errors.Is(err, core.ErrNoQueue) {
		b.t.Fatalf("look up %s: %v, want no such queue", queue, err)
	}
}

func (b *broker) discardedNothing() {
	b.t.Helper()
	for _, reason := range []discard.Reason{discard.NoQueue, discard.Denied, discard.Rejected, discard.MaxReceives, discard.Overflow} {
		b.equal("discarded for "+reason.String(), b.client.Discards().Total(reason), int64(0))
	}
}

// publishInGroup publishes to a standard or FIFO topic.
func (b *broker) publishInGroup(topic, text string) {
	b.t.Helper()
	if isFIFO(topic) {
		b.call("Publish", topic, "Message="+text, "MessageGroupId=g", "MessageDeduplicationId="+text)
	} else {
		b.call("Publish", topic, "Message="+text)
	}
}

func TestDeadLetterQueueIsCreatedOnDemand(t *testing.T) {
	for _, suffix := range []string{"", ".fifo"} {
		b := new(broker).start(t)
		topic, dead := b.topic("t"+suffix), "undeliverable"+suffix
		b.subscribe(topic, "q"+suffix, raw, redrive(dead))
		b.publishInGroup(topic, "delivered")
		b.lacks(dead)
		b.holds("q"+suffix, "delivered")
		b.ok(b.client.Delete(t.Context(), "q"+suffix))
		for _, text := range []string{"first", "second"} {
			b.publishInGroup(topic, text)
			cfg := must(b.client.Queue(t.Context(), dead)).Config
			b.equal("FIFO and retention", fmt.Sprint(cfg.Kind == settings.KindFIFO, cfg.Retention), fmt.Sprint(suffix != "", time.Duration(0)))
			b.holds(dead, text)
			b.ok(b.client.Delete(t.Context(), dead))
		}
		b.discardedNothing()
	}
}

func TestDeclaredSubscriptionCreatesItsDeadLetterQueue(t *testing.T) {
	subscriptions := []Subscription{{Queue: "missing", Raw: true, DeadLetterQueue: "undeliverable"}}
	b := (&broker{config: Config{Topics: []Topic{{Name: "t", Subscriptions: subscriptions}}}}).start(t)
	b.call("Publish", "TopicArn="+topicARN+"t", "Message=m")
	b.holds("undeliverable", "m")
}

func TestWebhookCreatesItsDeadLetterQueue(t *testing.T) {
	withEndpoint(t, func(b *broker, e *endpoint, topic string) {
		b.confirmed(e, topic, raw, redrive("undeliverable"), noRetries)
		e.respond(500)
		for _, text := range []string{"first", "second"} {
			b.call("Publish", topic, "Message="+text)
			b.equal("attempts", e.during(time.Minute), "[0]")
			b.holds("undeliverable", text)
			b.ok(b.client.Delete(b.t.Context(), "undeliverable"))
		}
		b.discardedNothing()
	})
}

const (
	annsRules   = "user ann\ntopic all sns/#\nqueue all q*\nqueue all other*\n"
	annMayWrite = annsRules + "queue write undeliverable*\n"
)

func TestWebhookKeepsMessagesIfItsOwnerMayNotCreateTheDeadLetterQueue(t *testing.T) {
	withEndpoint(t, func(b *broker, e *endpoint, topic string) {
		b.setACL(annMayWrite)
		b.confirmed(e, topic, raw, redrive("undeliverable"), noRetries)
		e.respond(500)
		b.call("Publish", topic, "Message=m")
		b.equal("attempts", e.during(time.Minute), "[0]")
		b.setACL(annsRules)
		time.Sleep(2 * deadLetterRetry)
		b.setACL(annMayWrite)
		b.lacks("undeliverable")

		b.queues("undeliverable")
		time.Sleep(2 * deadLetterRetry)
		b.holds("undeliverable", "m")
		b.discardedNothing()
	})
}

func TestCopiesAreHeldIfTheOwnerMayNotCreateTheDeadLetterQueue(t *testing.T) {
	for _, suffix := range []string{"", ".fifo"} {
		withEndpoint(t, func(b *broker, _ *endpoint, _ string) {
			b.setACL(annMayWrite)
			topic, dead := b.topic("held"+suffix), "undeliverable"+suffix
			b.subscribe(topic, "q"+suffix, raw, redrive(dead))
			b.subscribe(topic, "other"+suffix, raw)
			b.ok(b.client.Delete(b.t.Context(), "q"+suffix))
			b.publishInGroup(topic, "a")
			b.setACL(annsRules)
			b.publishInGroup(topic, "b")
			b.holds("other"+suffix, "a", "b")
			b.discardedNothing()

			b.start(b.t)
			b.setACL(annMayWrite)
			time.Sleep(time.Hour)
			b.lacks(dead)
			b.queues(dead)
			time.Sleep(2 * deadLetterRetry)
			b.holds(dead, "a", "b")
			b.equal("holding queues", len(must(b.client.Queues(b.t.Context(), holdingQueues, "", 10))), 0)
		})
	}
}
