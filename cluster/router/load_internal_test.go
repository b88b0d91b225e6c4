package router

import (
	"testing"

	"github.com/leasemq/broker/core"
)

func TestQuickRefusalDoesNotMakeAShardLookFast(t *testing.T) {
	var l sendLoad
	ignore := func([]core.Published, error) {}
	_ = l.track(ignore, func(func([]core.Published, error)) error { return nil }) // stays pending
	_ = l.track(ignore, func(done func([]core.Published, error)) error {
		done(nil, core.ErrQueueFull)
		return nil
	})
	if wait, known := l.wait(); known {
		t.Errorf("the next send is expected to take %v, want no estimate", wait)
	}
}
