package core_test

import (
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// An idle queue is evicted from memory and reloaded when it is next used. A queue stays in memory while it has a
// waiting receive or an in-flight message.
func TestIdleQueuesAreEvicted(t *testing.T) {
	n := &node{t: t, fs: vfs.NewCrashableMem()}
	n.open()
	defer n.close()
	ctx := t.Context()
	for i := range 20 {
		name := fmt.Sprint("q", i)
		if _, _, err := n.client.Declare(ctx, name, settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
			t.Fatal(err)
		}
		if err := n.client.Bind(ctx, core.Binding{Filter: "t/#", Queue: name}); err != nil {
			t.Fatal(err)
		}
	}
	publish := func(want int) {
		t.Helper()
		got, err := n.client.PublishTopic(ctx, core.TopicPublish{Topic: "t/1", Messages: []core.Message{{Body: []byte("x")}}}, nil)
		if err != nil || got[0].Matched != want {
			t.Errorf("publish returned %v, %v; want %d matching queues", got, err, want)
		}
	}
	receive := func(name string, w *core.Watch, want int) {
		t.Helper()
		got, err := n.client.Receive(ctx, name, core.ReceiveOptions{Max: 10, Visibility: settings.MaxVisibility, Watch: w}, nil)
		if err != nil || len(got) != want {
			t.Errorf("received from queue %s: got %d messages (error %v), want %d", name, len(got), err, want)
		}
	}
	publish(20)
	called := make(chan struct{}, 1)
	watch := core.NewWatch(func() { called <- struct{}{} })
	receive("q0", watch, 1)
	receive("q1", nil, 1)
	receive("q0", watch, 0)
	core.Trim(n.engine)
	if got := core.Loaded(n.engine); got != 2 {
		t.Errorf("%d queues are in memory, want 2: q0 has a waiting receive and q1 has a message in flight", got)
	}
	publish(20)
	<-called
	receive("q0", watch, 1)
	receive("q1", nil, 1)
	receive("q2", nil, 2)
}
