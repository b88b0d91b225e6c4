package router_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
)

func TestHandoverFailsNoSendOfAnotherShard(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard(1))
	ctx, stop := context.WithCancel(t.Context())
	var sending sync.WaitGroup
	defer sending.Wait()
	defer stop()
	for range 8 {
		sending.Go(func() {
			for ctx.Err() == nil {
				if err := f.trySend(0, "q", "", "m"); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for range 3 {
		before := f.local(1, "q").Messages
		f.eventually("sends arrive", func() bool { return t.Failed() || f.local(1, "q").Messages > before+20 })
		f.Handover(1)
	}
}

func TestHandoverInterruptsOnlySessionsThatKeepTheirMessages(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("q", standard(1))
	f.send(1, "q", "a", "b")
	prompt, slow := f.connect(0), f.connect(0)
	d := prompt.take("q", nil)
	slow.take("q", nil)
	var acknowledging sync.WaitGroup
	acknowledging.Go(func() {
		time.Sleep(10 * time.Millisecond) // the handover should begin first
		if err := prompt.acknowledge("q", d); err != nil {
			t.Error(err)
		}
	})
	f.Handover(1)
	acknowledging.Wait()
	f.wantError(<-slow.interrupted, core.ErrShardUnavailable)
	if again := prompt.take("q", nil); string(again.Body) != "b" || prompt.Connection().Interrupted() {
		t.Errorf("got %q (interrupted: %v), want b", again.Body, prompt.Connection().Interrupted())
	}
}
