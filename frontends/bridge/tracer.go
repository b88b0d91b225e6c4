package bridge

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
)

// traceInterval is how long a tracer remembers a content, waits between two suspects, and marks all messages after a loop.
const traceInterval = time.Minute

var errLoop = errors.New("the message has returned through another broker, so the links form a loop")

// tracer finds the loops that lead through a broker of another kind, which gets no path.
//
// A message that circles looks the same as one that its sender repeats, so content alone must not stop it. Once the same
// content has left maxHops times, the tracer marks one such message with a property. Only the return of that property proves
// a loop. The zero value is ready to use, and is safe for concurrent use.
type tracer struct {
	mu       sync.Mutex
	samples  [64]sample // indexed by content
	markedAt time.Time  // of the latest suspect
	provenAt time.Time
}

// sample counts how often one content has left.
type sample struct {
	content uint64
	count   int
	seenAt  time.Time
}

// observe counts a message's content, and reports whether to mark the message.
func (t *tracer) observe(content uint64, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now.Sub(t.provenAt) < traceInterval {
		return true
	}
	s := &t.samples[content%uint64(len(t.samples))]
	if now.Sub(s.seenAt) >= traceInterval {
		*s = sample{content: content}
	}
	if s.content != content {
		return false
	}
	s.count++
	s.seenAt = now
	if s.count < maxHops {
		return false
	}
	*s = sample{}
	if now.Sub(t.markedAt) < traceInterval {
		return false
	}
	t.markedAt = now
	return true
}

// prove records that a marked message has returned.
func (t *tracer) prove(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.provenAt = now
}

// trace passes a message to the link's tracer, if it has arrived over a link and leaves for a broker of another kind. It
// returns errSkipped or a poison error if the message has left by this link before.
func (o *outbox) trace(m *driver.Outgoing) error {
	if o.conn.recognized.Load() || m.Stored.Path() == "" {
		return nil
	}
	// The mark is valid only for this body and destination, because applications copy properties to their responses.
	content := xxh3.HashSeed(m.Body, xxh3.HashString(o.queue+" "+m.To))
	mark := core.Attribute{
		Name: fmt.Sprintf("%s%08x", driver.TracePrefix, uint32(xxh3.HashString(o.hop+"/"+o.Name))),
		Type: message.TypeString, Value: fmt.Appendf(nil, "%016x", content),
	}
	returned := false
	m.Headers(core.OriginCore, func(a core.Attribute) bool {
		if a.Kind == core.AttributeUser {
			returned = a.Name == mark.Name && string(a.Value) == string(mark.Value)
			content += xxh3.HashSeed(a.Value, xxh3.HashString(a.Name)) // the order may change
		}
		return !returned
	})
	if returned {
		o.tracer.prove(time.Now())
		if o.Topic == "" {
			return driver.Poison("%v", errLoop)
		}
		o.status.note(errLoop)
		return errSkipped
	}
	if o.tracer.observe(content, time.Now()) {
		before := m.SizeBytes()
		m.SetAttribute(mark)
		o.bytes += m.SizeBytes() - before
		o.conn.account.Charge(budget.Output, m.SizeBytes()-before)
	}
	return nil
}
