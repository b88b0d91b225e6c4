// Package crash ends the process after a panic in the core, so that a restart or a standby takes over. Such a panic can
// leave a lock held or a queue half updated, while the node still looks healthy.
//
// Code that recovers from the panics of a plugin or a request uses [Contain] or [IfInCore]. Code that a library's
// recovery surrounds, as in net/http, fasthttp and Prometheus, defers [Guard].
//
// A deferred call that blocks keeps a panic from ending the process. After deferring a call that needs the core's
// locks, defer [Guard], so that it runs first. Use [Wait] to wait for goroutines.
package crash

import (
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
)

const (
	module    = "github.com/leasemq/broker/"
	exitCode  = 2    // as after a panic that nothing recovers from
	maxFrames = 4096 // a deeper stack counts as passing through the core
)

// Panic describes a recovered panic.
type Panic struct {
	Value any
	Stack string
}

// Contain calls f, and returns its panic, or nil. It ends the process instead if f has called the core, and the panic
// has passed through it.
func Contain(f func()) (p *Panic) {
	defer func() {
		if v := recover(); v != nil {
			IfInCore(v)
			p = &Panic{Value: v, Stack: string(debug.Stack())}
		}
	}()
	f()
	return nil
}

// Guard ends the process after a panic in the core, and lets any other panic continue. Call it with defer.
func Guard() {
	if v := recover(); v != nil {
		IfInCore(v)
		panic(v)
	}
}

// Wait waits for group, except during a panic, which it handles like [Guard]. Defer it instead of group.Wait, which would
// hide the panic for as long as the goroutines run.
func Wait(group *sync.WaitGroup) {
	if v := recover(); v != nil {
		IfInCore(v)
		panic(v)
	}
	group.Wait()
}

// IfInCore calls [Now] if a panic has passed through the core. Call it from the deferred function that has recovered the
// value, while the stack still shows where the panic began.
func IfInCore(value any) {
	callers := make([]uintptr, maxFrames)
	n := runtime.Callers(0, callers)
	frames := runtime.CallersFrames(callers[:n])
	for frame, more := frames.Next(); more; {
		callee := frame.Function
		frame, more = frames.Next()
		if frame.Function == module+"internal/crash.Contain" {
			return // the core may itself use Contain, so its argument and its callers do not count
		}
		if inCore(callee) {
			Now(value)
		}
	}
	if n == maxFrames {
		Now(value)
	}
}

// inCore reports whether a function belongs to the core. It leaves out the parsers and codecs, which share no state. If
// the core has called them, its own functions are on the stack too.
func inCore(function string) bool {
	name, ours := strings.CutPrefix(function, module)
	pkg, _, _ := strings.Cut(name, ".")
	if !ours || slices.Contains([]string{"core/match", "core/message", "core/selector"}, pkg) {
		return false
	}
	return pkg == "core" || strings.HasPrefix(pkg, "core/")
}

// Now prints a recovered panic as the runtime would, and exits. No further deferred function runs.
func Now(value any) {
	fmt.Fprintf(os.Stderr, "panic: %v\n\n%s", value, debug.Stack())
	os.Exit(exitCode)
}
