package core_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

func TestManySubscriptionsCannotFailAnotherUsersPublish(t *testing.T) {
	testQuotas(t, func(t *testing.T, n *quotaNode) {
		// The total size of one publish is limited. Each queue's copy of a message includes the topic name, so a long
		// name lets a few messages reach that limit.
		p := core.TopicPublish{Topic: strings.Repeat("t", 60_000), Messages: make([]core.Message, 12)}
		subscribe := func(user string, count int, maxMessageBytes int64) {
			cfg := settings.DefaultQueueConfig(settings.KindStandard)
			cfg.Charge, cfg.Overflow, cfg.MaxMessageBytes = settings.ChargeSubscription, settings.OverflowDropOldest, maxMessageBytes
			for i := range count {
				_, _, err := n.as(user).Declare(t.Context(), fmt.Sprint(user, i), cfg)
				n.expect(err, nil)
				n.expect(n.as(user).Bind(t.Context(), core.Binding{Filter: "#", Queue: fmt.Sprint(user, i)}), nil)
			}
		}
		for i := range p.Messages {
			p.Messages[i].Body = make([]byte, 2048)
		}
		// The 100 queues of user "greedy" accept at most 1024 bytes per message. They reject the 2048-byte messages, so
		// the test writes little data.
		subscribe("greedy", 100, 1024)
		subscribe("modest", 2, 0)

		_, err := n.as("greedy").PublishTopic(t.Context(), p, nil)
		n.expect(err, core.ErrTooLarge)
		_, err = n.as("writer").PublishTopic(t.Context(), p, nil)
		n.expect(err, nil)
		tx := n.as("writer").Begin()
		for range 3 {
			n.expect(tx.PublishTopic(p), nil)
		}
		_, err = tx.Commit(t.Context())
		n.expect(err, nil)

		synctest.Wait()
		if stats, err := n.client.Stats(t.Context(), "modest1"); err != nil || stats.Messages != 4*12 {
			t.Errorf("the newest subscription of user modest has %d messages (error %v), want 48", stats.Messages, err)
		}
		if got := n.engine.Refused().TooLarge; got != 4*12*100 {
			t.Errorf("the engine counted %d message copies as refused for their size, want 4800", got)
		}
	})
}
