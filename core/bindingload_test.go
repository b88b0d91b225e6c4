package core_test

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// slowBindings is a Store that blocks a scan of all bindings until the test closes the gate channel.
type slowBindings struct {
	core.Store
	gate chan struct{}
}

func (s *slowBindings) Records(prefix, after string, visit func(name string, value []byte) bool) error {
	if prefix == "binding/" {
		<-s.gate
	}
	return s.Store.Records(prefix, after, visit)
}

// After a restart, the engine loads all bindings in the background. While it does:
//   - A session can list the bindings of its stored queue, and can bind a new memory queue.
//   - A publish waits until the bindings are loaded, and then reaches both queues.
func TestSessionResumesWhileBindingsLoad(t *testing.T) {
	n := &node{t: t, fs: vfs.NewCrashableMem()}
	n.open()
	ctx := t.Context()
	for _, name := range []string{"s", "s2"} {
		if _, _, err := n.client.Declare(ctx, name, settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
			t.Fatal(err)
		}
	}
	for _, filter := range []string{"a/#", "b"} {
		if err := n.client.Bind(ctx, core.Binding{Filter: filter, Queue: "s"}); err != nil {
			t.Fatal(err)
		}
	}
	if err := n.client.Bind(ctx, core.Binding{Filter: "c", Queue: "s2"}); err != nil {
		t.Fatal(err)
	}
	n.close()

	gate := make(chan struct{})
	n.tune = func(o *core.Options) { o.Store = &slowBindings{Store: o.Store, gate: gate} }
	n.open()
	defer n.close()
	got, err := n.client.Bindings(ctx, "s", "", 10)
	if err != nil || len(got) != 2 || got[0].Filter != "a/#" || got[1].Filter != "b" {
		t.Errorf("Bindings = %v, %v; want a/# and b", got, err)
	}
	if got, err = n.client.Bindings(ctx, "s", "a/#", 10); err != nil || len(got) != 1 || got[0].Filter != "b" {
		t.Errorf("Bindings after filter a/# (the next page) = %v, %v; want only b", got, err)
	}
	owner := n.client.NewOwner()
	if _, err := n.client.DeclareMemory("m", settings.QueueConfig{Kind: settings.KindMemory}, owner, nil); err != nil {
		t.Fatal(err)
	}
	if err := n.client.Bind(ctx, core.Binding{Filter: "a/+", Queue: "m"}); err != nil {
		t.Fatal(err)
	}
	if got, err = n.client.Bindings(ctx, "m", "", 10); err != nil || len(got) != 1 {
		t.Errorf("Bindings of the memory queue = %v, %v; want one binding", got, err)
	}
	published := make(chan error, 1)
	go func() {
		results, err := n.client.PublishTopic(ctx, core.TopicPublish{Topic: "a/1", Messages: []core.Message{{Body: []byte("x")}}}, nil)
		if err == nil && results[0].Matched != 2 {
			t.Errorf("%d queues matched, want 2", results[0].Matched)
		}
		published <- err
	}()
	select {
	case err := <-published:
		t.Errorf("a publish returned (error %v) while the bindings were still loading, want it to wait", err)
	default:
	}
	close(gate)
	if err := <-published; err != nil {
		t.Error(err)
	}
	if got, err = n.client.Bindings(ctx, "s", "", 10); err != nil || len(got) != 2 {
		t.Errorf("Bindings after the load = %v, %v; want two bindings", got, err)
	}
	if err := owner.Release(nil); err != nil {
		t.Error(err)
	}
}
