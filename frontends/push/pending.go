package push

// The limits of [PendingRequests].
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

// PendingRequests counts the work that a client's requests have left unfinished: requests that await their result, and
// responses that have not been sent. A [Handler] stops reading requests while too much is pending.
//
// The zero value has nothing pending. The connection's lock guards it.
type PendingRequests struct {
	requests, bytes int
	// These two fields together count the bytes of responses that have not been sent yet.
	//   - oldResponses covers those queued before the latest socket write ended. The next write sends them.
	//   - newResponses covers those queued since then.
	oldResponses, newResponses int64
}

// HasCapacity reports whether the handler may read another request. Pass it to [Conn.Wait].
func (p *PendingRequests) HasCapacity() bool {
	return p.requests < maxPendingRequests && p.bytes <= maxPendingBytes && !p.tooManyResponses()
}

func (p *PendingRequests) tooManyResponses() bool {
	return p.oldResponses+p.newResponses >= MaxResponseBytes
}

// Idle reports whether no request is pending.
func (p *PendingRequests) Idle() bool { return p.requests == 0 }

// Begin counts a request of the given size as pending.
func (p *PendingRequests) Begin(size int) {
	p.requests++
	p.bytes += size
}

// End undoes Begin. Call [Conn.NotifyLocked] afterward.
func (p *PendingRequests) End(size int) {
	p.requests--
	p.bytes -= size
}

// Responded counts a response of the given size that was added to the write buffer.
func (p *PendingRequests) Responded(size int64) { p.newResponses += size }

// flushed is called after each socket write, with the number of bytes that are still in the write buffer. The
// write has sent the old responses, so the new responses become the old ones.
func (p *PendingRequests) flushed(buffered int64) {
	p.oldResponses = min(p.newResponses, buffered)
	p.newResponses = 0
}
