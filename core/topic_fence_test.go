package core_test

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// A client that subscribes while a retained message is being published must still get that message. To create this
// race, the test locks an existing subscriber's queue. The publish then pauses after it has looked up the bindings, but
// before it commits.
func TestNewSubscriberSeesConcurrentRetainedPublish(t *testing.T) {
	n := &node{t: t, fs: vfs.NewCrashableMem()}
	n.open()
	defer n.close()
	ctx, cfg := t.Context(), settings.DefaultQueueConfig(settings.KindStandard)
	_, _, err := n.client.Declare(ctx, "existing", cfg)
	cfg.Forwarding.PublishTopic = "t"
	_, _, routeErr := n.client.Declare(ctx, "routed", cfg)
	if err := errors.Join(err, routeErr, n.client.Bind(ctx, core.Binding{Filter: "t", Queue: "existing"})); err != nil {
		t.Fatal(err)
	}
	for i, publish := range []func(core.TopicPublish) (any, error){
		func(p core.TopicPublish) (any, error) { return n.client.PublishTopic(ctx, p, nil) },
		func(p core.TopicPublish) (any, error) { return n.client.Publish(ctx, "routed", p.Messages, nil) },
		func(p core.TopicPublish) (any, error) {
			tx := n.client.Begin()
			if err := tx.PublishTopic(p); err != nil {
				return nil, err
			}
			return tx.Commit(ctx)
		},
	} {
		retain := core.Attribute{Name: settings.AttributeRetain, Type: "String", Value: []byte("true")}
		m := core.Message{Body: fmt.Append(nil, i), Attributes: []core.Attribute{retain}}
		unlock, published := core.LockQueue(n.engine, "existing"), make(chan error, 1)
		go func() {
			_, err := publish(core.TopicPublish{Topic: "t", Retain: true, Messages: []core.Message{m}})
			published <- err
		}()
		stacks := make([]byte, 1<<20)
		for range 1000 {
			if strings.Contains(string(stacks[:runtime.Stack(stacks, true)]), ".commitOps(") {
				break
			}
			time.Sleep(30 * time.Millisecond)
		}
		time.AfterFunc(20*time.Millisecond, unlock)
		got := ""
		err := n.client.Retained().Visit(ctx, "t", "", func(_ string, m *core.Stored) bool { got = string(m.Body); return true })
		if err := errors.Join(err, <-published); err != nil || got != string(m.Body) {
			t.Errorf("retained message = %q, error %v; want %q", got, err, m.Body)
		}
	}
}
