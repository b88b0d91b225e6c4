package router_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/selector"
)

func TestDemandIsVisibleFromEveryShard(t *testing.T) {
	f := newFixture(t, 3)
	ctx, cancel := context.WithCancel(t.Context())
	var receives sync.WaitGroup
	defer receives.Wait()
	defer cancel()
	for _, name := range []string{"bridged", "local", "remote", "selected", "unused"} {
		f.declare(name, standard(1))
	}
	bridge, err := f.Client(0).Attach("bridged", core.AttachOptions{Priority: -1})
	f.must(err)
	defer bridge.Close()
	watch := core.NewWatch(func() {})
	defer watch.Cancel()
	_, err = f.Client(0).Receive(ctx, "bridged", core.ReceiveOptions{Attachment: bridge, Watch: watch, Owner: f.Client(0).NewOwner()}, nil)
	f.must(err)
	f.eventually("the bridge waits", func() bool { return f.local(1, "bridged").Waiters == 1 })
	for name, via := range map[string]int{"local": 1, "remote": 2} {
		receives.Go(func() { _, _ = f.Client(via).Receive(ctx, name, core.ReceiveOptions{Wait: time.Hour}, nil) })
	}
	sel, err := selector.ParseStrict("(a = 1)")
	f.must(err)
	receives.Go(func() {
		_, _ = f.Client(2).Receive(ctx, "selected", core.ReceiveOptions{Wait: time.Hour, Selector: sel}, nil)
	})
	hasDemand := func(via int, prefix string, want ...string) {
		t.Helper()
		f.eventually("the expected demand", func() bool {
			got, err := f.Client(via).Demand(ctx, prefix)
			return err == nil && slices.EqualFunc(got, want, func(d core.Demand, text string) bool { return d.Queue+d.Selector == text })
		})
	}
	for via := range 3 {
		hasDemand(via, "", "local", "remote", "selected(a = 1)")
		hasDemand(via, "r", "remote")
	}
	f.stop(1)
	hasDemand(0, "")
}
