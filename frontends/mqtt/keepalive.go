package mqtt

import "time"

// progressBytes is how many bytes of an incomplete packet restart the keep-alive timer. Without this rule, a client
// that sends a large packet over a slow link would time out in the middle of the packet.
const progressBytes = 16 << 10

// keepAlive computes the read deadline of a logged-in client.
type keepAlive struct {
	timeout  time.Duration // 0 disables the deadline
	due      time.Time     // read deadline; cleared by restart and set by the next read
	received int           // bytes read since the last restart
}

// restart resets the timeout. The new timeout starts at the next read, so that the broker's processing time
// does not count against the client.
func (k *keepAlive) restart() { k.due, k.received = time.Time{}, 0 }

// progress records that n bytes were read.
func (k *keepAlive) progress(n int) {
	if k.received += n; k.received >= progressBytes {
		k.restart()
	}
}

func (k *keepAlive) deadline() time.Time {
	if k.due.IsZero() && k.timeout > 0 {
		k.due = time.Now().Add(k.timeout)
	}
	return k.due
}
