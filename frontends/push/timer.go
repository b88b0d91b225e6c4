package push

import (
	"sync/atomic"
	"time"
)

// Timer is like a [time.Timer], but drops its callback when it is stopped. The runtime can keep a stopped timer until
// its deadline, which a client may choose. A callback would keep the finished connection in memory for that long.
type Timer struct {
	timer    *time.Timer
	callback atomic.Pointer[func()] // nil after Stop
}

// AfterFunc returns a timer that calls f in its own goroutine after d.
func AfterFunc(d time.Duration, f func()) *Timer {
	t := &Timer{}
	t.callback.Store(&f)
	t.timer = time.AfterFunc(d, func() {
		if f := t.callback.Load(); f != nil {
			(*f)()
		}
	})
	return t
}

// Reset schedules the next call for d from now, unless the timer has been stopped.
func (t *Timer) Reset(d time.Duration) { t.timer.Reset(d) }

// Stop ends the timer permanently. It does not wait for a call that has begun. The timer may be nil.
func (t *Timer) Stop() {
	if t != nil {
		t.timer.Stop()
		t.callback.Store(nil)
	}
}
