package core_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/repair"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
	"github.com/leasemq/broker/storage"
)

// aclNode is a node whose ACL and users a test can change. It has an ordinary queue, "q", and a session's internal
// queue, "session/s".
type aclNode struct {
	*node
	policy  atomic.Pointer[access.Policy]
	removed atomic.Bool // whether the user "ann" has been removed
}

func newACLNode(t *testing.T, rules string) *aclNode {
	n := new(aclNode)
	n.node = &node{t: t, fs: vfs.NewMem(), tune: func(o *core.Options) {
		usertest.Of(o).Access, o.ReservedQueuePrefixes = n.policy.Load, []string{"session/"}
		usertest.Of(o).HasUser = func(name string) bool { return name == "ann" && !n.removed.Load() }
	}}
	n.open()
	t.Cleanup(n.close)
	n.reload(rules)
	for _, name := range []string{"q", "session/s"} {
		_, _, err := n.as("operator").Declare(t.Context(), name, settings.DefaultQueueConfig(settings.KindStandard))
		n.ok(err)
	}
	return n
}

func (n *aclNode) ok(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatalf("unexpected error: %v", err)
	}
}

func (n *aclNode) as(user string) *core.Client {
	return n.engine.Client(core.Principal{
		Name: user, Broker: user == "operator", OwnedPrefixes: []string{"session/"}, Valid: func() bool { return true },
	})
}

func (n *aclNode) reload(rules string) {
	p, err := access.Parse(strings.NewReader(strings.ReplaceAll(rules, "; ", "\n")))
	n.ok(err)
	n.policy.Store(p)
	n.engine.Reauthorize()
}

func (n *aclNode) bindAs(user, filter, queue string) {
	n.t.Helper()
	n.ok(n.as(user).Bind(context.Background(), core.Binding{Filter: filter, Queue: queue}))
}

// collects checks which topics' messages reach the queue, both now and after a restart. It publishes to the topics a, b
// and c. The want argument lists the expected topics: "ac" means a and c, but not b.
func (n *aclNode) collects(want string) {
	n.t.Helper()
	for restarts := range 2 {
		if restarts > 0 {
			n.close()
			n.open()
		}
		got := ""
		for _, topic := range []string{"a", "b", "c"} {
			p := core.TopicPublish{Topic: topic, Messages: make([]core.Message, 1)}
			results, err := n.as("operator").PublishTopic(context.Background(), p, nil)
			n.ok(err)
			got += strings.Repeat(topic, results[0].Matched)
		}
		if got != want {
			n.t.Fatalf("after %d restarts, the topics whose messages reach the queue are %q, want %q", restarts, got, want)
		}
	}
}

func TestLimitedClientGainsNoPermissionsAndLosesNoMessages(t *testing.T) {
	n := newACLNode(t, "user ann; queue all q; topic read #")
	c := n.engine.Client(core.Principal{Name: "ann", Remote: &net.TCPAddr{}})
	n.ok(c.Bind(t.Context(), core.Binding{Filter: "#", Queue: "q"}))
	n.reload("user ann; queue read q; topic read a; topic read c") // c has cached the wider permissions
	c.Principal().LimitPermissions()
	n.reload("user ann; bridge; queue all q; topic readwrite a; topic read b")
	c.Principal().LimitPermissions()
	for _, c := range []*core.Client{c, c.Local()} {
		n.ok(errors.Join(c.Check(core.OnQueue(access.Read, "q")), c.Authorize(core.ToSubscribe("a"))))
		for name, allowed := range map[string]bool{
			"manage the queue":          c.Check(core.OnQueue(access.Manage, "q")) == nil,
			"publish":                   c.Check(core.OnTopic(access.Write, "a")) == nil,
			"subscribe to a new topic":  c.Authorize(core.ToSubscribe("b")) == nil,
			"subscribe to a lost topic": c.Authorize(core.ToSubscribe("c")) == nil,
			"read a new topic":          (core.Target{Topic: "b"}).ReadableBy(c),
			"act as a bridge":           c.IsBridge(),
		} {
			if allowed {
				t.Errorf("the limited client may %s", name)
			}
		}
	}
	var d core.Delivery
	d.Topic = []byte("b")
	if !c.AdmitDelivery(&d) {
		t.Error("a message that the user may read was discarded")
	}
	n.collects("ab")
}

func TestBindingCollectsWhatItsUsersMayRead(t *testing.T) {
	n := newACLNode(t, "user *; queue all q; user ann; topic read a; user bob; topic read b")
	n.bindAs("ann", "#", "q")
	n.collects("a")
	n.bindAs("bob", "#", "q")
	n.collects("ab")
	n.removed.Store(true)
	n.engine.Reauthorize()
	n.collects("b")
	n.reload("user bob; topic read b")
	n.collects("")

	// The operator binds the queue to all topics. Bob, who may read only topic b, then creates the same binding. The
	// queue must still get the messages of all topics.
	n.reload("user bob; queue all q; topic read b")
	n.bindAs("operator", "#", "q")
	n.bindAs("bob", "#", "q")
	n.collects("abc")
}

func TestResumedSubscriptionRecordsItsUserAndGroups(t *testing.T) {
	n := newACLNode(t, "user ann; topic read a; group staff; topic read b")
	n.bindAs("operator", "#", "session/s") // records no user
	n.ok(n.as("ann").ResumeBindings(t.Context(), "session/s"))
	n.collects("a")
	promoted := n.engine.Client(core.Principal{Name: "ann", Groups: []string{"staff"}, OwnedPrefixes: []string{"session/"}})
	n.ok(promoted.ResumeBindings(t.Context(), "session/s"))
	n.collects("ab")
}

func TestReloadEndsOnlyRevokedLongPolls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newACLNode(t, "user *; queue read q")
		results := make(chan error, 2)
		for _, user := range []string{"ann", "bob"} {
			go func() {
				got, err := n.as(user).Receive(t.Context(), "q", core.ReceiveOptions{Max: 1, Wait: time.Minute}, nil)
				if err == nil && len(got) == 0 {
					err = errors.New("no message")
				}
				results <- err
			}()
		}
		synctest.Wait()
		n.reload("user bob; queue read q")
		if err := <-results; !errors.Is(err, core.ErrForbidden) {
			t.Errorf("a waiting receive returned %v after its user lost read permission, want ErrForbidden", err)
		}
		synctest.Wait()
		_, err := n.as("operator").Publish(t.Context(), "q", make([]core.Message, 1), nil)
		n.ok(errors.Join(err, <-results))
	})
}

func TestOnlyLiveReplyTopicsNeedNoPermission(t *testing.T) {
	n := newACLNode(t, "")
	n.bindAs("operator", "$temp/live", "session/s")
	n.bindAs("operator", "$temp/#", "q")
	for _, c := range []struct {
		publish core.TopicPublish
		copies  int
		err     error
	}{
		{core.TopicPublish{Topic: "$temp/live"}, 1, nil},
		{core.TopicPublish{Topic: "$temp/live", Reply: true, Retain: true}, 0, core.ErrForbidden},
		{core.TopicPublish{Topic: "$temp/gone"}, 0, core.ErrForbidden},
		{core.TopicPublish{Topic: "$temp/gone", Reply: true}, 0, nil},
	} {
		c.publish.Messages = make([]core.Message, 1)
		results, err := n.as("none").PublishTopic(t.Context(), c.publish, nil)
		if !errors.Is(err, c.err) || err == nil && results[0].Matched != c.copies {
			t.Errorf("publish %+v = %v, %v; want %d copies, %v", c.publish, results, err, c.copies, c.err)
		}
	}
}

func TestRepairKeepsTheUsersOfABinding(t *testing.T) {
	n := newACLNode(t, "user ann; queue all q; topic read a")
	n.bindAs("ann", "#", "q")
	n.ok(n.engine.Close())
	_, err := repair.Repair(&storage.Salvage{DB: n.db})
	n.ok(errors.Join(err, n.db.Close()))
	n.open()
	n.collects("a")
}
