package core_test

import (
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

type scheduleNode struct {
	node
	t *testing.T
}

func withScheduleNode(t *testing.T, test func(n *scheduleNode)) {
	synctest.Test(t, func(t *testing.T) {
		n := &scheduleNode{node{t: t, fs: vfs.NewCrashableMem()}, t}
		n.open()
		defer n.close()
		test(n)
	})
}

func (n *scheduleNode) ok(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}

func (n *scheduleNode) subscribe(queue, topic string, cfg settings.QueueConfig, o core.BindingOptions) {
	_, _, err := n.client.Declare(n.t.Context(), queue, cfg, core.Binding{Filter: topic, Options: o})
	n.ok(err)
}

func (n *scheduleNode) publish(p core.TopicPublish, body string, delay time.Duration) {
	p.Messages = append(p.Messages, core.Message{Body: []byte(body), Delay: delay})
	_, err := n.client.PublishTopic(n.t.Context(), p, nil)
	n.ok(err)
}

// expect sleeps for the given time, then receives the queue's ready messages. Their bodies, joined by spaces, must
// equal the last argument.
func (n *scheduleNode) expect(wait time.Duration, queue, want string) {
	n.t.Helper()
	time.Sleep(wait)
	got, err := n.client.Receive(n.t.Context(), queue, core.ReceiveOptions{Max: 10, Visibility: time.Hour}, nil)
	n.ok(err)
	var bodies []string
	for _, d := range got {
		bodies = append(bodies, string(d.Body))
		attributes := slices.Collect(d.Attributes)
		onlyRetainMark := len(attributes) == 1 && d.Retain()
		if len(attributes) != 0 && !onlyRetainMark {
			n.t.Errorf("message %s was published without attributes but was delivered with some", d.Body)
		}
	}
	if strings.Join(bodies, " ") != want {
		n.t.Errorf("queue %s delivered %q, want %q", queue, bodies, want)
	}
}

func TestDelayedTopicMessageIsPublishedOnceWhenDue(t *testing.T) {
	withScheduleNode(t, func(n *scheduleNode) {
		retained := func() (found bool) {
			n.ok(n.client.Retained().Visit(n.t.Context(), "t", "", func(string, *core.Stored) bool { found = true; return true }))
			return found
		}
		n.subscribe("q.fifo", "t", settings.DefaultQueueConfig(settings.KindFIFO), core.BindingOptions{})
		n.subscribe("own", "t", settings.QueueConfig{}, core.BindingOptions{NoLocal: "me"})
		expires := core.Message{Body: []byte("expired"), Delay: time.Minute, TTL: time.Second}
		n.publish(core.TopicPublish{Topic: "t", From: "me", Retain: true, Messages: []core.Message{expires}}, "a", time.Minute)
		n.crash()
		n.subscribe("late", "t", settings.QueueConfig{}, core.BindingOptions{})
		n.engine.BlockProducers(core.ErrStoreFull)
		n.expect(59*time.Second, "q.fifo", "")
		if retained() {
			t.Error("the message was retained before it was due")
		}
		n.expect(2*time.Second, "q.fifo", "a")
		if !retained() {
			t.Error("the message was not retained")
		}
		n.crash()
		n.expect(time.Minute, "late", "a")
		n.expect(0, "own", "")
	})
}

func TestCrashWhilePublishingDelayedTopicMessagesLosesAndRepeatsNothing(t *testing.T) {
	withScheduleNode(t, func(n *scheduleNode) {
		n.subscribe("a", "t", settings.QueueConfig{}, core.BindingOptions{})
		n.subscribe("b", "t", settings.QueueConfig{}, core.BindingOptions{})
		var bodies []string
		for i := range 9 {
			bodies = append(bodies, strings.Repeat(strconv.Itoa(i), 1+i*150)) // the larger bodies are stored once for all queues
			n.publish(core.TopicPublish{Topic: "t"}, bodies[i], time.Duration(1+i/3)*time.Second)
		}
		for range 3 {
			// Crash at the moment when some messages become due, so that the crash may interrupt their publishing.
			time.Sleep(time.Second)
			n.crash()
		}
		n.expect(time.Minute, "a", strings.Join(bodies, " "))
		n.expect(0, "b", strings.Join(bodies, " "))
	})
}

func TestDelayedTopicMessageWaitsForAFullQueue(t *testing.T) {
	withScheduleNode(t, func(n *scheduleNode) {
		n.subscribe("full", "t", settings.QueueConfig{MaxMessages: 1}, core.BindingOptions{})
		n.subscribe("other", "u", settings.QueueConfig{}, core.BindingOptions{})
		n.publish(core.TopicPublish{Topic: "t"}, "a", time.Second)
		n.publish(core.TopicPublish{Topic: "t"}, "filler", 0)
		n.publish(core.TopicPublish{Topic: "u"}, "b", time.Second)
		n.expect(time.Minute, "other", "b")
		n.ok(n.client.Purge(n.t.Context(), "full"))
		n.expect(time.Minute, "full", "a")
	})
}

func TestDeletingTheScheduleCancelsOnlyEarlierMessages(t *testing.T) {
	withScheduleNode(t, func(n *scheduleNode) {
		n.subscribe("q", "t", settings.QueueConfig{}, core.BindingOptions{})
		n.publish(core.TopicPublish{Topic: "t"}, "a", time.Second)
		n.ok(n.engine.Client(core.Principal{Broker: true, Operator: true}).Delete(n.t.Context(), "$scheduled/topics"))
		n.expect(time.Minute, "q", "")
		n.publish(core.TopicPublish{Topic: "t"}, "b", time.Second)
		n.expect(2*time.Second, "q", "b")
	})
}
