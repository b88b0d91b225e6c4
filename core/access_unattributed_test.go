package core_test

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
)

func TestACLStopsTheEarlierBindingsAndRulesOfAnonymousClients(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.policy.Store(nil)
		n.ok(n.declare("", "copy", settings.QueueConfig{}))
		n.ok(n.declare("", "in", settings.QueueConfig{Forwarding: settings.Forwarding{CopyTo: []string{"copy"}}}))
		n.bindAs("", "a", "in")
		n.reload("user ann; topic all #; queue all *")
		n.restart()
		n.ok(n.publish("ann", "a", core.Message{}))
		n.holds("in", 0)
		n.ok(n.send("ann", "in", core.Message{}))
		n.holds("copy", 0)
	})
}

func TestUnattributedWorkRunsAndIsListedUntilItIsAdopted(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		wantListed := func(want ...string) {
			t.Helper()
			found, err := n.engine.FindStopped(t.Context(), nil)
			n.ok(err)
			if got := strings.Join(found.Unattributed, "; "); got != strings.Join(want, "; ") {
				t.Errorf("got the list %q, want %q", got, want)
			}
		}
		setCopies := func(to ...string) {
			_, err := n.as("operator").Configure(t.Context(), "in", func(c *settings.QueueConfig) error {
				c.Forwarding.CopyTo = to
				return nil
			})
			n.ok(err)
		}
		n.policy.Store(nil)
		n.ok(n.declare("", "copy", settings.QueueConfig{}))
		n.ok(n.declare("", "in", settings.QueueConfig{Forwarding: settings.Forwarding{CopyTo: []string{"copy"}}}))
		n.ok(core.DropGrants(t.Context(), n.engine, "in"))
		n.ok(n.as("operator").Bind(t.Context(), core.Binding{Filter: "a", Queue: "in", Origin: core.OriginSTOMP}))
		n.ok(n.as("operator").Bind(t.Context(), core.Binding{Filter: "b", Queue: "in", Origin: core.OriginAdmin}))
		wantListed()
		n.reload("topic all #; queue all *")
		wantListed()

		n.reload("user ann; topic all #; queue all *")
		rule := `the forwarding rule from queue "in" to queue "copy"`
		wantListed(`the binding of queue "in" to topic "a"`, rule)
		n.ok(n.publish("ann", "a", core.Message{}))
		n.holds("in", 1)

		n.ok(n.as("operator").Bind(t.Context(), core.Binding{Filter: "a", Queue: "in", Origin: core.OriginAdmin}))
		setCopies("copy")
		wantListed(rule)
		setCopies()
		setCopies("copy")
		n.restart()
		wantListed()
	})
}

func TestMarkedWorkStopsWithItsUser(t *testing.T) {
	exists := false
	tune := func(o *core.Options) { usertest.Of(o).HasUser = func(string) bool { return exists } }
	withUsers(t, tune, func(t *testing.T, n *aclNode) {
		n.policy.Store(nil)
		for _, user := range []string{"ann", "bob"} {
			n.ok(n.declare("operator", user, settings.QueueConfig{}))
			by := core.Authors{Bindings: map[string][]access.User{"a": {{Name: user}}}}
			n.ok(n.engine.Importer(by).Bind(t.Context(), core.Binding{Filter: "a", Queue: user}))
		}
		exists = true
		n.engine.MarkListed(func(user string) bool { return user == "ann" })
		synctest.Wait()
		n.close()
		exists = false
		n.open()
		n.ok(n.publish("operator", "a", core.Message{}))
		n.holds("ann", 0)
		n.holds("bob", 1)
	})
}
