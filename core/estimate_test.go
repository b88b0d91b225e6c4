package core_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

func TestLowerRetentionIsEstimatedAndLogged(t *testing.T) {
	for _, c := range []struct {
		name                 string
		groups, old, current int
		delay                time.Duration
		tolerance            int64
	}{
		{name: "small", groups: 7, old: 200, current: 100},
		{name: "delayed", old: 200, current: 100, delay: time.Minute},
		{name: "one lane", old: 7000, current: 3000, tolerance: 500},
		{name: "many groups", groups: 2500, old: 1000, current: 2000, tolerance: 150},
	} {
		t.Run(c.name, func(t *testing.T) {
			withClock(t, func(t *testing.T, n *clockNode) {
				n.ok(n.declare("ann", "a-q", settings.QueueConfig{Delay: c.delay}))
				for sent := 0; sent < c.old+c.current; sent += 100 {
					if sent == c.old {
						time.Sleep(10 * time.Minute)
						n.restart() // leaves a gap in the sequence numbers
					}
					batch := make([]core.Message, 100)
					for i := 0; c.groups > 0 && i < len(batch); i++ {
						batch[i].Group = fmt.Sprint((sent + i) % c.groups)
					}
					n.ok(n.send("ann", "a-q", batch...))
				}
				edit := func(cfg *settings.QueueConfig) error {
					cfg.Retention = 5 * time.Minute
					return nil
				}
				loss, err := n.engine.PreviewConfigure("a-q", edit)
				if off := loss.Messages - int64(c.old); err != nil || max(off, -off) > c.tolerance {
					t.Errorf("PreviewConfigure() = %+v, %v, want about %d", loss, err, c.old)
				}
				n.holds("a-q", int64(c.old+c.current))
				_, err = n.as("ann").Configure(t.Context(), "a-q", edit)
				n.ok(err)
				n.logged(fmt.Sprintf("WARN.*will discard.*queue=a-q setting=retention count=%d\n", loss.Messages))
			})
		})
	}
}

func TestOtherLossesAreEstimated(t *testing.T) {
	withClock(t, func(t *testing.T, n *clockNode) {
		n.ok(n.declare("ann", "a-q", settings.QueueConfig{DiscardIdle: true, VisibilityTimeout: time.Hour}))
		n.sendGroups("a-q", 10, core.Message{Body: make([]byte, 100)})
		n.lease("a-q", 2)
		time.Sleep(time.Minute)
		for want, next := range map[string]settings.QueueConfig{
			" 0":                         {MaxMessages: 1},
			"max_messages 5":             {MaxMessages: 3, Overflow: settings.OverflowDropOldest},
			"max_size 6":                 {MaxBytes: 450, Overflow: settings.OverflowDropOldest},
			"idle_expiry 10":             {IdleExpiry: time.Minute, DiscardIdle: true},
			"dead_letter.max_receives 2": {Redelivery: settings.Redelivery{MaxReceives: 1}},
			"retention 0":                {Retention: time.Second, ExpiredToDLQ: true, Redelivery: settings.Redelivery{MaxReceives: 1, DeadLetterQueue: "a-d"}},
		} {
			loss, err := n.engine.PreviewConfigure("a-q", func(cfg *settings.QueueConfig) error {
				*cfg = next
				return nil
			})
			if got := fmt.Sprintf("%s %d", loss.Setting, loss.Messages); got != want || err != nil {
				t.Errorf("got the loss %q (error %v), want %q", got, err, want)
			}
		}
	})
}

func TestDeadLetterIsReadableOnArrival(t *testing.T) {
	sqs, unlimited := settings.DefaultQueueConfig(settings.KindStandard), settings.UnlimitedQueueConfig(settings.KindStandard)
	fromSend := sqs
	fromSend.SetExplicit("retention_from")
	for name, c := range map[string]struct {
		source, dlq settings.QueueConfig
		message     core.Message
		want        string
	}{
		"as in SQS":        {source: sqs, dlq: sqs},
		"unlimited source": {source: unlimited, dlq: sqs, want: "m"},
		"explicit start":   {source: unlimited, dlq: fromSend, want: "m"},
		"expired":          {sqs, sqs, core.Message{TTL: 20 * time.Minute}, "m"},
		"scheduled":        {sqs, sqs, core.Message{Delay: 20 * time.Minute}, "m"},
	} {
		t.Run(name, func(t *testing.T) {
			withClock(t, func(_ *testing.T, n *clockNode) {
				c.dlq.Retention, c.message.Body = 10*time.Minute, []byte("m")
				c.source.ExpiredToDLQ, c.source.Redelivery = true, settings.Redelivery{MaxReceives: 1, DeadLetterQueue: "a-dead"}
				n.ok(n.declare("ann", "a-dead", c.dlq))
				n.ok(n.declare("ann", "a-q", c.source))
				n.ok(n.send("ann", "a-q", c.message))
				time.Sleep(21 * time.Minute)
				if c.message.TTL == 0 {
					n.lease("a-q", 1)
				}
				time.Sleep(time.Minute)
				n.consumes("a-q", "")
				n.holds("a-q", 0)
				n.consumes("a-dead", c.want)
			})
		})
	}
}
