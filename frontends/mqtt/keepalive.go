package mqtt

import "time"

// progressBytes keeps a client on a slow link from timing out in the middle of a large packet. The keep-alive timer
// restarts each time this many bytes arrive, even if the packet is incomplete.
const progressBytes = 16 << 10

// keepAlive computes the read deadline of a logged-in client.
type keepAlive struct {
	timeout time.Duration // 0 disables the deadline
	// due is the current read deadline. The restart method sets it to zero, and the next read computes a new deadline.
	due      time.Time
	received int // bytes read since restart() was last called
}

// restart resets the timeout. The new timeout starts at the next read, so that the broker's processing time
// does not count against the client.
func (k *keepAlive) restart() {
	k.due = time.Time{}
	k.received = 0
}

// progress records that n bytes were read.
func (k *keepAlive) progress(n int) {
	k.received += n
	if k.received >= progressBytes {
		k.restart()
	}
}

func (k *keepAlive) deadline() time.Time {
	if k.due.IsZero() && k.timeout > 0 {
		k.due = time.Now().Add(k.timeout)
	}
	return k.due
}
