package core_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Every way into a queue is subject to every limit, except that dead letters ignore the limits on size and length.
func TestEverySourceMeetsEveryLimit(t *testing.T) {
	tier.SlowRace(t)
	const total = 700
	limits := map[string]struct {
		cfg         settings.QueueConfig
		tune        func(*core.Options)
		deadLetters bool // the limit applies to them
	}{
		"none":         {},
		"message size": {cfg: settings.QueueConfig{MaxMessageBytes: 99}},
		"messages":     {cfg: settings.QueueConfig{MaxMessages: 2}},
		"bytes":        {cfg: settings.QueueConfig{MaxBytes: 1000}},
		"space":        {tune: func(o *core.Options) { o.Space = func() (used, free int64) { return 1 << 20, 1 } }, deadLetters: true},
	}
	settle := func(n *aclNode, msgs []core.Message, action core.SettleAction) {
		n.ok(n.send("operator", "source", msgs...))
		n.settleAll("source", n.leaseAll("source", len(msgs)), core.Settlement{Action: action}, false)
	}
	// The sources ignore refusals, because the test counts what arrives.
	sources := map[string]func(*aclNode, []core.Message){
		"publish":    func(n *aclNode, msgs []core.Message) { _ = n.send("operator", "target", msgs...) },
		"topic":      func(n *aclNode, msgs []core.Message) { _ = n.publish("operator", "t", msgs...) },
		"copy_to":    func(n *aclNode, msgs []core.Message) { _ = n.send("operator", "copier", msgs...) },
		"forward_to": func(n *aclNode, msgs []core.Message) { _ = n.send("operator", "relay", msgs...) },
		"transaction": func(n *aclNode, msgs []core.Message) {
			tx := n.as("operator").Begin()
			for _, m := range msgs {
				n.ok(tx.Publish("target", m))
			}
			_, _ = tx.Commit(context.Background())
		},
		"move task": func(n *aclNode, msgs []core.Message) {
			n.ok(n.send("operator", "source", msgs...))
			_, err := n.as("operator").StartMove(context.Background(), core.MoveOptions{Source: "source", Destination: "target"})
			n.ok(err)
		},
		"dead letter of a rejection": func(n *aclNode, msgs []core.Message) { settle(n, msgs, core.SettleReject) },
		"dead letter of a receive": func(n *aclNode, msgs []core.Message) {
			settle(n, msgs, core.SettleRelease)
			_, err := n.receive("operator", "source", nil)
			n.ok(err)
		},
		"dead letter of an expiry": func(n *aclNode, msgs []core.Message) {
			for i := range msgs {
				msgs[i].TTL = time.Millisecond
			}
			n.ok(n.send("operator", "source", msgs...))
		},
	}
	for limitName, limit := range limits {
		for sourceName, offer := range sources {
			t.Run(sourceName+"/"+limitName, func(t *testing.T) {
				withUsers(t, limit.tune, func(t *testing.T, n *aclNode) {
					n.ok(n.declare("operator", "target", limit.cfg, core.Binding{Filter: "t"}))
					n.ok(n.declare("operator", "source", settings.QueueConfig{ExpiredToDLQ: true, Redelivery: settings.Redelivery{DeadLetterQueue: "target", MaxReceives: 1}}))
					n.ok(n.declare("operator", "copier", settings.QueueConfig{Forwarding: settings.Forwarding{CopyTo: []string{"target"}}}))
					n.ok(n.declare("operator", "relay", settings.QueueConfig{Forwarding: settings.Forwarding{ForwardTo: "target"}}))
					sent, arrived := int64(0), int64(0)
					for sent == arrived && sent < total {
						msgs := make([]core.Message, 100)
						for i := range msgs {
							sent++
							msgs[i] = core.Message{Group: fmt.Sprint(sent), Body: make([]byte, 200)}
						}
						offer(n, msgs)
						time.Sleep(2 * time.Second)
						n.ok(n.as("operator").Purge(t.Context(), "copier"))
						st, err := n.as("operator").Stats(t.Context(), "target")
						n.ok(err)
						arrived = st.Messages
					}
					deadLetter := strings.HasPrefix(sourceName, "dead letter")
					if applies := limitName != "none" && (!deadLetter || limit.deadLetters); applies == (arrived == total) {
						t.Errorf("%d of %d messages arrived; the limit should apply: %t", arrived, sent, applies)
					}
					if deadLetter || sourceName == "move task" {
						n.holds("source", sent-arrived)
					}
				})
			})
		}
	}
}

// The attributes that a dead letter gains must not keep it from returning to a queue that has accepted it.
func TestMoveComparesTheSizeAsSent(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("ann", "a-small", settings.QueueConfig{MaxMessageBytes: 99}))
		n.ok(n.declare("ann", "a-q", settings.QueueConfig{MaxMessageBytes: 100, Redelivery: settings.Redelivery{DeadLetterQueue: "a-dead", MaxReceives: 1}}))
		n.sendNumbered("a-q", core.Message{TTL: time.Hour}, 1, 100)
		n.settleAll("a-q", n.leaseAll("a-q", 1), core.Settlement{Action: core.SettleReject, Cause: "broken"}, false)
		operator := &node{client: n.as("operator")}
		mustStartMove(t, operator, core.MoveOptions{Source: "a-dead", Destination: "a-small"})
		n.holds("a-dead", 1)
		if got := newestMove(t, operator, "a-dead").Failure; got != core.MoveFailureTooLarge {
			t.Errorf("the move ended with failure %d, want MoveFailureTooLarge", got)
		}
		mustStartMove(t, operator, core.MoveOptions{Source: "a-dead"})
		n.holds("a-q", 1)
	})
}
