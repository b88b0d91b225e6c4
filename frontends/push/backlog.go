package push

// The limits of a [Backlog].
const (
	maxPendingRequests = 1024
	maxPendingBytes    = 8 << 20 // total size of the pending requests
	// MaxResponseBytes limits the total size of unsent responses.
	//
	// Unsent messages do not count toward this limit, because that could cause a deadlock. Some clients finish writing
	// before they read any messages. If the broker stopped reading from such a client, each side would wait for the
	// other forever.
	MaxResponseBytes = 1 << 20
)

// Backlog counts the work that a client's requests have left unfinished: requests that await their result, and
// responses that have not been sent. A [Handler] stops reading requests while the backlog has no capacity.
//
// The zero value is an empty backlog. The connection's lock guards it.
type Backlog struct {
	requests, bytes int
	// These two fields together count the bytes of responses that have not been sent yet.
	//   - oldResponses covers those queued before the latest socket write ended. The next write sends them.
	//   - newResponses covers those queued since then.
	oldResponses, newResponses int64
}

// HasCapacity reports whether the handler may read another request. Pass it to [Conn.Wait].
func (b *Backlog) HasCapacity() bool {
	return b.requests < maxPendingRequests && b.bytes <= maxPendingBytes && b.oldResponses+b.newResponses < MaxResponseBytes
}

// Idle reports whether no request is pending.
func (b *Backlog) Idle() bool { return b.requests == 0 }

// Begin counts a request of the given size as pending.
func (b *Backlog) Begin(size int) {
	b.requests++
	b.bytes += size
}

// End undoes Begin. Call [Conn.NotifyLocked] afterward.
func (b *Backlog) End(size int) {
	b.requests--
	b.bytes -= size
}

// Responded counts a response of the given size that was added to the write buffer.
func (b *Backlog) Responded(size int64) { b.newResponses += size }

// Flushed must be called after each socket write, with the number of bytes that are still in the write buffer. The
// write has sent the old responses, so the new responses become the old ones.
func (b *Backlog) Flushed(buffered int64) {
	b.oldResponses, b.newResponses = min(b.newResponses, buffered), 0
}
