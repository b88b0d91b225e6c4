package push

import (
	"errors"
	"reflect"
	"runtime/debug"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
)

// ErrPanic is passed to [Handler.Finish] or [Sink.Done] after a recovered panic.
var ErrPanic = errors.New("connection handler panicked")

// recoverPanic, when deferred, confines a panic to this connection: it stops the connection and sets *err.
//
// Two kinds of panic still crash the process, because recovering would affect other clients. A panic that
// unwound through the core may have left a queue locked or half updated. A panic that left the connection
// locked would block the core's callbacks forever.
func (c *Conn) recoverPanic(err *error) {
	value := recover()
	if value == nil {
		return
	}
	stack := string(debug.Stack())
	if strings.Contains(stack, "\n"+reflect.TypeFor[core.Client]().PkgPath()+".") {
		panic(value)
	}
	for began := time.Now(); !c.TryLock(); time.Sleep(time.Millisecond) {
		if time.Since(began) > time.Second {
			panic(value)
		}
	}
	c.StopLocked()
	c.Unlock()
	*err = ErrPanic
	o := &c.server.options
	o.Host.Logger.Error("connection handler panicked", "frontend", o.Name, "peer", c.Socket.RemoteAddr(), "panic", value, "stack", stack)
}
