package core_test

import (
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/settings"
)

func TestUndeliverableMessagesAreCounted(t *testing.T) {
	onNode(t, &node{}, func(t *testing.T, n *node) {
		limited := settings.QueueConfig{Redelivery: settings.Redelivery{DeadLetterQueue: "dlq", MaxReceives: 1, PersistentOnly: true}}
		for name, cfg := range map[string]settings.QueueConfig{"plain": {}, "limited": limited, "small": {MaxMessageBytes: 1024}} {
			if _, _, err := n.client.DeclareBound(t.Context(), name, cfg, core.Binding{Filter: "t"}); err != nil {
				t.Fatal(err)
			}
		}
		transient := []core.Attribute{{Kind: core.AttributeProperty, Name: "persistent", Value: []byte("false")}}
		body := make([]byte, 2048)
		publishTo(t, n, core.TopicPublish{Topic: "t", Messages: []core.Message{{Origin: core.OriginSTOMP, Body: body, Attributes: transient}}})
		takeBody(t, n, "plain", body, core.SettleDeadLetter)
		for range 2 {
			if _, err := n.client.Receive(t.Context(), "limited", core.ReceiveOptions{Max: 1, Visibility: time.Second}, nil); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
		}
		for _, reason := range []discard.Reason{discard.TooLarge, discard.Rejected, discard.MaxReceives} {
			if got := n.engine.Discarded(reason); got != 1 {
				t.Errorf("the engine counted discards for reason %v: got %d, want 1", reason, got)
			}
		}
	})
}

// truncating is a Store that cuts the last byte off each message that is read individually.
type truncating struct{ core.Store }

func (s truncating) Message(ref core.Ref) ([]byte, error) {
	rec, err := s.Store.Message(ref)
	return rec[:max(0, len(rec)-1)], err
}

func TestCorruptDeadLetterIsCounted(t *testing.T) {
	onNode(t, &node{tune: func(o *core.Options) { o.Store = truncating{o.Store} }}, func(t *testing.T, n *node) {
		cfg := settings.QueueConfig{Redelivery: settings.Redelivery{DeadLetterQueue: "q", MaxReceives: 1}}
		if _, _, err := n.client.DeclareBound(t.Context(), "source", cfg, core.Binding{Filter: "t"}); err != nil {
			t.Fatal(err)
		}
		publishTo(t, n, core.TopicPublish{Topic: "t", Messages: make([]core.Message, 1)}) // the body is empty, so cutting the last byte corrupts the header
		takeBody(t, n, "source", nil, core.SettleDeadLetter)
		if got := n.engine.Discarded(discard.Corrupt); got != 1 {
			t.Errorf("counted %d corrupt messages, want 1", got)
		}
	})
}
