package core_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/settings"
)

// A message is due after 65 seconds, and is dead-lettered 10 seconds later. Both queues have a retention of 60 seconds.
func TestDeadLetterAgesFromWhenItWasDue(t *testing.T) {
	const delay, retention = 65 * time.Second, time.Minute
	send := func(m core.Message) func(*clockNode) {
		return func(n *clockNode) { n.ok(n.send("operator", "jobs", m)) }
	}
	publish := func(m core.Message) func(*clockNode) {
		return func(n *clockNode) {
			_, err := n.as("operator").PublishTopic(context.Background(), core.TopicPublish{Topic: "t", Messages: []core.Message{m}}, nil)
			n.ok(err)
		}
	}
	body := []byte("m")
	delays := map[string]struct {
		kind       settings.QueueKind
		queueDelay time.Duration
		send       func(*clockNode)
	}{
		"message":              {send: send(core.Message{Body: body, Delay: delay})},
		"message in a group":   {send: send(core.Message{Body: body, Delay: delay, Group: "g"})},
		"priority queue":       {kind: settings.KindPriority, send: send(core.Message{Body: body, Delay: delay})},
		"queue":                {queueDelay: delay, send: send(core.Message{Body: body})},
		"FIFO queue":           {settings.KindFIFO, delay, send(core.Message{Body: body, Group: "g", DedupID: "d"})},
		"topic publish":        {send: publish(core.Message{Body: body, Delay: delay})},
		"queue with a binding": {queueDelay: delay, send: publish(core.Message{Body: body})},
	}
	settle := func(n *clockNode, d core.Delivery, s core.Settlement) {
		s.Receipt = d.Receipt
		_, err := n.as("operator").Settle(context.Background(), "jobs", []core.Settlement{s}, nil)
		n.ok(err)
	}
	failures := map[string]func(*clockNode){
		"timeouts": func(n *clockNode) {
			n.lease("jobs", 1)
			time.Sleep(3 * time.Second)
			n.lease("jobs", 1)
			time.Sleep(3 * time.Second)
		},
		"timeouts and restarts": func(n *clockNode) {
			for range 2 {
				n.restart()
				n.lease("jobs", 1)
				time.Sleep(3 * time.Second)
			}
			n.restart()
		},
		"rejections with a delay": func(n *clockNode) {
			for range 2 {
				settle(n, n.lease("jobs", 1)[0], core.Settlement{Action: core.SettleReject, Delay: time.Second})
				time.Sleep(3 * time.Second)
			}
		},
	}
	for name, c := range delays {
		for failure, fail := range failures {
			for _, chosen := range []bool{false, true} {
				t.Run(fmt.Sprintf("%s/%s/retention_from=%t", name, failure, chosen), func(t *testing.T) {
					withClock(t, func(t *testing.T, n *clockNode) {
						source, dlq := settings.DefaultQueueConfig(c.kind), settings.DefaultQueueConfig(settings.KindStandard)
						source.Retention, dlq.Retention = retention, retention
						source.Delay, source.VisibilityTimeout = c.queueDelay, 2*time.Second
						source.Redelivery = settings.Redelivery{MaxReceives: 2, DeadLetterQueue: "dead"}
						if chosen {
							source.Defaults = settings.UnlimitedQueueConfig(c.kind).Defaults
							dlq.SetExplicit("retention_from")
						}
						n.ok(n.declare("operator", "dead", dlq))
						_, _, err := n.as("operator").Declare(t.Context(), "jobs", source, core.Binding{Filter: "t", Queue: "jobs"})
						n.ok(err)
						due := time.Now().Add(delay)
						c.send(n)
						time.Sleep(delay + 4*time.Second)
						fail(n)
						n.consumes("jobs", "")
						n.restart()

						time.Sleep(time.Until(due.Add(retention - time.Second)))
						if got := n.lease("dead", 1)[0].EnqueuedAt; got != due.UnixMilli() {
							t.Errorf("the dead letter's age starts %d ms after it was due", got-due.UnixMilli())
						}
						n.discarded(discard.Retention, 0)
					})
				})
			}
		}
	}
}
