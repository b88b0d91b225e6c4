package core_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
)

func TestDisabledUserLosesNoStoredMessage(t *testing.T) {
	var disabled atomic.Bool
	tune := func(o *core.Options) {
		usertest.Of(o).IsDisabled = func(name string) bool { return name == "ann" && disabled.Load() }
	}
	withUsers(t, tune, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("operator", "seen", settings.QueueConfig{}, core.Binding{Filter: "a/#"}))
		n.ok(n.publish("ann", "a/x", core.Message{Delay: time.Minute}))
		disabled.Store(true)
		n.engine.ReauthorizeStored()
		time.Sleep(10 * time.Minute)
		n.holds("seen", 0)
		var stored core.Delivery
		stored.Topic = []byte("a/x")
		if !n.as("ann").AdmitDelivery(&stored) {
			t.Error("a subscription would delete a message of the disabled user")
		}
		n.fails(n.publish("ann", "a/x", core.Message{}), core.ErrForbidden)

		disabled.Store(false)
		n.engine.ReauthorizeStored()
		time.Sleep(10 * time.Minute)
		n.holds("seen", 1)
		n.discarded(discard.Denied, 0)
	})
}

func TestUserWithAnotherCredentialIsNotRemoved(t *testing.T) {
	tune := func(o *core.Options) { usertest.Of(o).KeepsUser = func(name string) bool { return name == "ann" } }
	withUsers(t, tune, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("operator", "seen", settings.QueueConfig{}, core.Binding{Filter: "a/#"}))
		n.ok(n.publish("ann", "a/x", core.Message{Delay: time.Minute}))
		n.removed.Store(true)
		n.engine.Reauthorize()
		time.Sleep(10 * time.Minute)
		n.holds("seen", 1)
		n.discarded(discard.Denied, 0)
	})
}
