package sns

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/failures"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// holdCopy makes ann subscribe a queue that is then deleted, and publishes "held". She may not create the dead-letter queue.
func (b *broker) holdCopy(topic, suffix string) (subscription string) {
	b.t.Helper()
	b.setACL(annMayWrite)
	subscription = b.subscribe(topic, "q"+suffix, raw, redrive("undeliverable"+suffix))
	b.ok(b.client.Delete(b.t.Context(), "q"+suffix))
	b.publishInGroup(topic, "held")
	b.equal("holding queues", len(b.holdingQueues()), 1)
	return subscription
}

func (b *broker) holdingQueues() []string {
	return must(b.client.Queues(b.t.Context(), holdingQueues, "", 10))
}

// reports waits until failures are problems, and checks that one of the given kind contains the text.
func (b *broker) reports(kind failures.Kind, text string) {
	b.t.Helper()
	time.Sleep(2 * failures.MinAge)
	synctest.Wait() // a background pass can begin at the same instant
	problems := b.client.Failures().Problems()
	matches := func(p failures.Problem) bool { return p.Kind == kind && strings.Contains(p.String(), text) }
	if !slices.ContainsFunc(problems, matches) {
		b.t.Errorf("got the problems %q, want one of the kind %s with %q", problems, kind, text)
	}
}

// settles waits for the background jobs, and checks that they leave no holding queue and no problem about one.
func (b *broker) settles() {
	b.t.Helper()
	time.Sleep(2 * sweepInterval)
	synctest.Wait()
	missingQueue := func(p failures.Problem) bool { return p.Kind == failures.Copy }
	b.equal("problems", slices.DeleteFunc(b.client.Failures().Problems(), missingQueue), "[]")
	b.equal("holding queues", b.holdingQueues(), "[]")
}

func TestSubscriberWithoutMemoryDoesNotFailPublishes(t *testing.T) {
	withEndpoint(t, func(b *broker, _ *endpoint, topic string) {
		b.setACL(annMayWrite + "queue all undeliverable\n")
		b.subscribe(topic, "q", raw, redrive("undeliverable"))
		b.subscribe(topic, "other", raw)
		b.ok(b.client.Delete(b.t.Context(), "q"))
		b.storedBytes = 1
		b.start(b.t).call("Publish", topic, "Message=m")
		b.holds("other", "m")
		b.lacks("undeliverable")

		b.storedBytes = 0
		b.start(b.t).settles()
		b.holds("undeliverable", "m")
	})
}

func TestHoldingQueueThatHasUsedItsShareIsNamed(t *testing.T) {
	withEndpoint(t, func(b *broker, _ *endpoint, topic string) {
		b.users = []string{"ann", "bob"}
		b.space = func() (used, free int64) { return 1 << 20, 10_000 }
		b.start(b.t).holdCopy(topic, "")
		b.setACL("user ann\ntopic read sns/#\nqueue all q\nqueue write undeliverable\nuser bob\ntopic all sns/#\n")
		large := "Message=" + strings.Repeat("x", 40_000)
		b.expect(b.as("bob", "Publish", topic, large), "200")
		held := b.holdingQueues()[0]
		request := awswire.Request{Body: []byte(form("Publish", topic, large)), Signed: true}
		_, err := b.engine.Client(core.Principal{Name: "bob"}).Call(b.t.Context(), pluginName, request.Fields())
		if !errors.Is(err, core.ErrQuota) || strings.Contains(err.Error(), held) {
			b.t.Errorf("publish beyond the share: got error %v, want one for a share that does not name %s", err, held)
		}
		b.reports(failures.Publish, held)
		b.discardedNothing()

		b.ok(b.client.Delete(b.t.Context(), held))
		b.settles()
		b.expect(b.as("bob", "Publish", topic, large), "200")
	})
}

func TestNewDeadLettersDoNotOvertakeHeldOnes(t *testing.T) {
	withEndpoint(t, func(b *broker, _ *endpoint, _ string) {
		topic := b.topic("t.fifo")
		b.holdCopy(topic, ".fifo")
		b.reports(failures.DeadLetter, `cannot move to the queue "undeliverable.fifo"`)
		b.queues("undeliverable.fifo")
		b.publishInGroup(topic, "new")
		b.settles()
		b.publishInGroup(topic, "direct")
		b.holds("undeliverable.fifo", "held", "new", "direct")
	})
}

func TestHoldingQueueIsLabeledWithItsSubscription(t *testing.T) {
	withEndpoint(t, func(b *broker, _ *endpoint, topic string) {
		b.holdCopy(topic, "")
		s := must(b.client.Service("sns")).(*service)
		b.equal("label", s.QueueLabel(b.holdingQueues()[0]), "dead letters for q of SNS topic "+topic[strings.LastIndex(topic, ":")+1:])
		b.equal("label of an ordinary queue", s.QueueLabel("q"), "")
	})
}

func TestHeldCopiesEndWithTheirSubscription(t *testing.T) {
	withEndpoint(t, func(b *broker, _ *endpoint, topic string) {
		b.call("Unsubscribe", b.holdCopy(topic, ""))
		b.equal("holding queues", b.holdingQueues(), "[]")
		b.holdCopy(topic, "")
		b.call("DeleteTopic", topic)
		b.settles()
		b.equal("discarded", b.client.Discards().Total(discard.QueueDeleted), 2)
	})
}

func TestHeldCopiesOutlastTheRedrivePolicy(t *testing.T) {
	withEndpoint(t, func(b *broker, _ *endpoint, topic string) {
		subscription := b.holdCopy(topic, "")
		b.call("SetSubscriptionAttributes", subscription, "AttributeName=RedrivePolicy", "AttributeValue=")
		b.reports(failures.DeadLetter, "no longer has a dead-letter queue")
		b.holds(b.holdingQueues()[0], "held")
		b.settles()
	})
}

func TestHeldCopiesOutlastTheLineInTheConfiguration(t *testing.T) {
	withEndpoint(t, func(b *broker, _ *endpoint, topic string) {
		b.holdCopy(topic, "")
		b.config.Topics = []Topic{{Name: "t", Subscriptions: []Subscription{{Queue: "q", Raw: true}}}}
		b.reload()
		b.config.Topics = []Topic{{Name: "t"}}
		b.reload()
		b.start(b.t).reports(failures.DeadLetter, b.holdingQueues()[0])
		b.equal("state", b.status("").Topics[0].Subscriptions[0].State, stateEnding)
		b.holds(b.holdingQueues()[0], "held")
		b.settles()
		b.equal("subscriptions", b.status("").Topics[0].SubscriptionCount, 0)
	})
}
