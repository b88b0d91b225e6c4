package push

import (
	"errors"
	"runtime/debug"
	"time"

	"github.com/leasemq/broker/internal/crash"
)

// ErrPanic is passed to [Handler.Finish] or [Sink.Done] after a recovered panic.
var ErrPanic = errors.New("connection handler panicked")

// recoverPanic recovers from a panic, stops this connection and sets *err. Call it with defer.
//
// It lets the process crash in two cases, where continuing would harm other clients:
//   - The panic passed through core code, so a queue may be left locked or half updated.
//   - The connection's lock is still held, so the core's callbacks would block forever.
func (c *Conn) recoverPanic(err *error) {
	value := recover()
	if value == nil {
		return
	}
	crash.IfInCore(value)
	for began := time.Now(); !c.TryLock(); time.Sleep(time.Millisecond) {
		if time.Since(began) > time.Second {
			panic(value)
		}
	}
	c.dropUnwrittenBodiesLocked()
	c.StopLocked()
	c.Unlock()
	*err = ErrPanic
	o := &c.server.options
	o.Host.Logger.Error("connection handler panicked",
		"frontend", o.Name, "peer", c.Socket.RemoteAddr(), "panic", value, "stack", string(debug.Stack()))
}
