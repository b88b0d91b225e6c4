package core_test

import (
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/settings"
)

// addLiveQueue binds a memory queue named "live" to serviceTopic.
func (n *serviceNode) addLiveQueue() {
	_, err := n.client.DeclareMemory("live", settings.DefaultQueueConfig(settings.KindMemory), n.client.NewOwner(), nil)
	n.ok(err)
	n.ok(n.client.Bind(n.t.Context(), core.Binding{Filter: serviceTopic, Queue: "live"}))
}

func (n *serviceNode) tryWith(p core.TopicPublish, body string) error {
	p.Topic, p.Messages = serviceTopic, []core.Message{text(body)}
	_, err := n.client.PublishTopic(n.t.Context(), p, nil)
	return err
}

func TestFullDiskAcceptsWhatStaysInMemory(t *testing.T) {
	for _, full := range []error{core.ErrDiskFull, core.ErrStoreFull} {
		withService(t, func(n *serviceNode) {
			ctx := n.t.Context()
			n.addLiveQueue()
			n.subscribeQueue("", "selective", settings.QueueConfig{}, "a = 'b'")
			n.engine.BlockProducers(full)
			n.send("topic")
			_, err := n.client.Publish(ctx, "live", []core.Message{text("direct")}, nil)
			n.ok(err)
			for queue, want := range map[string]error{"live": nil, "selective": full} {
				tx := n.client.Begin()
				n.ok(tx.PublishTopic(core.TopicPublish{Topic: serviceTopic, Messages: []core.Message{text("first")}}))
				n.ok(tx.Publish(queue, text("second")))
				_, err = tx.Commit(ctx)
				n.fails(err, want)
			}
			_, err = n.try(core.Message{Delay: time.Second})
			n.fails(err, full)
			n.engine.BlockProducers(core.ErrQuota) // a lack of memory
			n.fails(n.tryWith(core.TopicPublish{}, "refused"), core.ErrQuota)
			n.holds("live", "topic", "direct", "first", "second")
		})
	}
}

func TestFullDiskSkipsStoredCopiesOnlyAtQoS0(t *testing.T) {
	for _, durable := range []int{1, fleetSize} {
		withService(t, func(n *serviceNode) {
			n.addLiveQueue()
			n.addFleet("", durable)
			n.engine.BlockProducers(core.ErrDiskFull)
			for _, p := range []core.TopicPublish{{}, {Unreliable: true}, {SkipFull: true}} {
				n.fails(n.tryWith(p, "refused"), core.ErrDiskFull)
			}
			n.ok(n.tryWith(core.TopicPublish{Unreliable: true, SkipFull: true}, "QoS 0"))
			n.discarded(discard.Refused, int64(durable))
			n.holds("live", "QoS 0")
			n.holds(device(0))
		})
	}
}

func TestFullDiskClearsButDoesNotReplaceARetainedMessage(t *testing.T) {
	withService(t, func(n *serviceNode) {
		retains := func(want string) {
			got := ""
			n.ok(n.client.Retained().Visit(n.t.Context(), serviceTopic, "", func(_ string, m *core.Stored) bool {
				got = string(m.Body)
				return true
			}))
			if got != want {
				t.Errorf("the retained message is %q, want %q", got, want)
			}
		}
		n.addLiveQueue()
		n.ok(n.tryWith(core.TopicPublish{Retain: true}, "old"))
		n.engine.BlockProducers(core.ErrDiskFull)
		n.fails(n.tryWith(core.TopicPublish{Retain: true}, "refused"), core.ErrDiskFull)
		n.ok(n.tryWith(core.TopicPublish{Retain: true, Unreliable: true, SkipFull: true}, "QoS 0"))
		n.discarded(discard.Refused, 1)
		n.holds("live", "old", "QoS 0")
		retains("old")
		n.ok(n.tryWith(core.TopicPublish{Retain: true}, ""))
		retains("")
	})
}
