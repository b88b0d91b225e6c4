package core_test

import (
	"errors"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// discardExample holds settings under which a rule discards some of the messages of neglect.
type discardExample struct {
	config   settings.QueueConfig
	estimate int64 // the loss to expect if the settings are applied after neglect
}

// eachDiscardRule runs a test for each rule, on a node that has the queue "dead".
func eachDiscardRule(t *testing.T, test func(*testing.T, *aclNode, discardExample)) {
	type config = settings.QueueConfig
	persistentOnly := settings.Redelivery{MaxReceives: 1, DeadLetterQueue: "dead", PersistentOnly: true}
	examples := map[string]discardExample{
		settings.DiscardByRetention:   {config{Retention: time.Minute}, 2},
		settings.DiscardByOverflow:    {config{Overflow: settings.OverflowDropOldest, MaxMessages: 1}, 1},
		settings.DiscardByMaxReceives: {config{Redelivery: settings.Redelivery{MaxReceives: 1}}, 2},
		settings.DiscardByPersistence: {config{Redelivery: persistentOnly}, 0}, // it depends on the consumers
		settings.DiscardByIdleExpiry:  {config{IdleExpiry: time.Minute, DiscardIdle: true}, 2},
		settings.DiscardByHistory:     {config{History: time.Minute}, 0}, // see TestShorteningAHistory
	}
	for _, rule := range settings.DiscardRules() {
		t.Run(rule.Key, func(t *testing.T) {
			example, found := examples[rule.Key]
			if !found {
				t.Fatal("the rule needs an example")
			}
			if !rule.Tightened(new(config), &example.config) {
				t.Error("the example does not tighten the rule")
			}
			withUsers(t, nil, func(t *testing.T, n *aclNode) {
				n.ok(n.declare("operator", "dead", config{}))
				test(t, n, example)
			})
		})
	}
}

// neglect creates a queue with two non-persistent messages, lets their deliveries fail, and leaves the queue unused.
func (n *aclNode) neglect(t *testing.T, queue string, cfg settings.QueueConfig) {
	n.ok(n.declare("operator", queue, cfg))
	m := withHeader(message.PropertyQoS, "0")
	m.Attributes[0].Kind = message.AttributeProperty
	n.ok(n.send("operator", queue, m, m))
	time.Sleep(time.Second) // a limit drops no message that is in flight
	c := n.as("operator")
	for range 3 {
		got, err := c.Receive(t.Context(), queue, core.ReceiveOptions{Max: 2, Visibility: time.Second}, nil)
		n.ok(err)
		if len(got) > 0 { // one message is rejected, and the other times out
			rejection := core.Settlement{Receipt: got[0].Receipt, Action: core.SettleReject}
			errs, err := c.Settle(t.Context(), queue, []core.Settlement{rejection}, nil)
			n.ok(errors.Join(append(errs, err)...))
		}
		time.Sleep(2 * time.Second)
	}
	time.Sleep(5 * time.Minute)
}

func TestHoldSuspendsEveryDiscardRule(t *testing.T) {
	eachDiscardRule(t, func(t *testing.T, n *aclNode, example discardExample) {
		count := func(queue string) int64 {
			st, err := n.as("operator").Stats(t.Context(), queue)
			if !errors.Is(err, core.ErrNoQueue) {
				n.ok(err)
			}
			return st.Messages + n.engine.Histories().Stats(queue).Entries
		}
		if example.config.History != 0 { // the messages must be finished
			n.engine.Catalog().HoldDiscards(true)
			n.ok(n.declare("operator", "held", example.config))
			n.ok(n.send("operator", "held", core.Message{}, core.Message{}))
			n.settleAll("held", n.leaseAll("held", 2), core.Settlement{}, false)
			time.Sleep(5 * time.Minute)
			kept := count("held")
			n.engine.Catalog().HoldDiscards(false)
			time.Sleep(5 * time.Minute)
			if kept != 2 || count("held") != 0 {
				t.Errorf("%d of 2 entries are left during a hold, and %d after it", kept, count("held"))
			}
			return
		}
		n.neglect(t, "free", example.config)
		if count("free")+count("dead") == 2 {
			t.Fatal("the example discards nothing even without a hold")
		}
		n.engine.Catalog().HoldDiscards(true)
		n.neglect(t, "held", example.config)
		if kept := count("held") + count("dead"); kept != 2 {
			t.Errorf("%d of 2 messages are left during a hold", kept)
		}
	})
}

func TestPreviewCoversEveryDiscardRule(t *testing.T) {
	eachDiscardRule(t, func(t *testing.T, n *aclNode, example discardExample) {
		n.neglect(t, "orders", settings.QueueConfig{})
		loss, err := n.engine.PreviewConfigure("orders", func(cfg *settings.QueueConfig) error {
			*cfg = example.config
			return nil
		})
		if err != nil || loss.Messages != example.estimate {
			t.Errorf("the estimate is %+v (error %v), want %d messages", loss, err, example.estimate)
		}
	})
}
