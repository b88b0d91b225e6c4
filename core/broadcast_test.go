package core_test

import (
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/settings"
)

// A large message must reach every bound queue, however many there are. This relies on two rules:
//   - The body is stored once, so it counts only once toward the size limit of a publish.
//   - The memory queues share the message, so it also counts only once toward the node's memory budget.
func TestLargeMessagesReachManyQueues(t *testing.T) {
	const stored, inMemory = 70, 300
	n := &node{t: t, fs: vfs.NewCrashableMem()}
	n.open()
	defer n.close()
	ctx := t.Context()
	bind := func(name string, err error) {
		t.Helper()
		if err == nil {
			err = n.client.Bind(ctx, core.Binding{Filter: "t", Queue: name})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	for i := range stored {
		name := fmt.Sprint("stored", i)
		_, _, err := n.client.Declare(ctx, name, settings.DefaultQueueConfig(settings.KindStandard))
		bind(name, err)
	}
	owner := n.client.NewOwner()
	pool := budget.NewPool(8<<20, nil)
	owner.Account = pool.Open(0, func() {})
	for i := range inMemory {
		name := fmt.Sprint("memory", i)
		_, err := n.client.DeclareMemory(name, settings.QueueConfig{Kind: settings.KindMemory, MaxMessages: 1, MaxBytes: 1 << 30}, owner, nil)
		bind(name, err)
	}
	p := core.TopicPublish{Topic: "t", SkipFull: true, Messages: []core.Message{{Body: make([]byte, 1<<20)}}}
	got, err := n.client.PublishTopic(ctx, p, nil)
	if err != nil || got[0] != (core.TopicResult{Matched: stored + inMemory}) {
		t.Errorf("publish returned %+v, %v; want every queue to accept the message", got, err)
	}
	if used := pool.Stats().Used; used < 1<<20 || used > 2<<20 {
		t.Errorf("the memory budget counts %d bytes, want the size of one copy of the message", used)
	}
	_, err = n.client.DeclareMemory("reader", settings.QueueConfig{Kind: settings.KindMemory, Overflow: settings.OverflowClose, MaxBytes: 1 << 30}, owner, nil)
	bind("reader", err)
	for range 10 {
		got, err := n.client.PublishTopic(ctx, core.TopicPublish{Topic: "t", SkipFull: true, Messages: []core.Message{{Body: []byte("small")}}}, nil)
		if err != nil || got[0].Full != inMemory || got[0].Matched != stored+1 {
			t.Errorf("publish with full memory queues = %+v, %v; want Full %d and Matched %d", got, err, inMemory, stored+1)
		}
	}
	tx := n.client.Begin()
	if err := tx.PublishTopic(core.TopicPublish{Topic: "t", SkipFull: true, Messages: p.Messages, Unreliable: true}); err != nil {
		t.Fatal(err)
	}
	if _, err := tx.Commit(ctx); err != nil {
		t.Errorf("commit of a transactional publish failed: %v", err)
	}
	if err := owner.Release(nil); err != nil {
		t.Error(err)
	}
	if used := pool.Stats().Used; max(used, -used) > 4<<10 {
		t.Errorf("the memory budget still counts %d bytes after the queues were deleted, want about 0", used)
	}
}
