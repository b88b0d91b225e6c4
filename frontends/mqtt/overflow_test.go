package mqtt

import (
	"errors"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/frontends/frontendtest"
)

// This test publishes to a full subscription queue that looks as if an older broker version had created it. Such a
// queue has the overflow policy OverflowReject, and has no record of the user who created it.
func TestFullSubscriptionOfAnOlderVersion(t *testing.T) {
	for _, c := range []struct {
		queue, setting string
		copies         int
		err            error
	}{
		{"mqtt/old", "", 0, nil},
		{"mqtt/old", "drop-oldest", 1, nil},
		{"mqtt/old", "reject", 0, core.ErrQueueFull},
		{"share/old/t", "reject", 0, nil},
	} {
		p := New()
		p.config.SessionMessages, p.config.SessionOverflow = 1, c.setting
		e := frontendtest.NewEngine(t, func(o *core.Options) {
			o.QueueDefaults, o.ReservedQueuePrefixes = p.QueueDefaults, p.ReservedQueuePrefixes()
		})
		client := e.Client(core.Principal{Broker: true})
		if _, _, err := client.DeclareBound(t.Context(), c.queue, core.QueueConfig{}, core.Binding{Filter: "t"}); err != nil {
			t.Fatal(err)
		}
		got, err := client.PublishTopic(t.Context(), core.TopicPublish{Topic: "t", Messages: make([]core.Message, 2)}, nil)
		if !errors.Is(err, c.err) || err == nil && got[1].Matched != c.copies {
			t.Errorf("case %+v: publish returned unexpected results %+v, error %v", c, got, err)
		}
		if n := e.Discarded(discard.Overflow); err == nil && c.copies == 0 && n != 1 {
			t.Errorf("case %+v: %d messages were counted as discarded, want 1", c, n)
		}
	}
}
