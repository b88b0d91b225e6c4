package push

// requestStackBytes makes the runtime choose a stack of 16 KiB, which is enough to log in or subscribe.
const requestStackBytes = 10 << 10

// GrowStack enlarges the caller's stack in one step. A Handler that returns [ErrIdle] calls it before a request that needs
// a large stack.
//
// The runtime would otherwise double the stack several times, deep inside the request, and adjust every frame each time.
func GrowStack() { largeFrame(false) }

// largeFrame has a frame of requestStackBytes. Unless use is true, it spends no time on clearing that frame.
//
//go:noinline
func largeFrame(use bool) {
	if use {
		var frame [requestStackBytes]byte
		keep(&frame)
	}
}

// keep prevents the compiler from removing its argument.
//
//go:noinline
func keep(*[requestStackBytes]byte) {}
