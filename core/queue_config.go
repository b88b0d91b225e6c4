package core

import (
	"fmt"
	"maps"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/leasemq/broker/core/message"
)

// QueueKind says how a queue orders its messages.
type QueueKind uint8

// The kinds of queue. The numbers are stored.
const (
	KindStandard QueueKind = 0
	KindFIFO     QueueKind = 1
	KindPriority QueueKind = 2
	KindMemory   QueueKind = 3 // never stored; see Client.DeclareMemory
)

// Marks says when a timed receive is made durable. The numbers are stored.
type Marks uint8

// The policies. FIFO queues always use MarksSync.
const (
	MarksAsync Marks = 0 // the first after 100 ms, if the message is still there; the answer does not wait
	MarksSync  Marks = 1 // the answer waits
)

// DedupScope says what a deduplication id is unique in. The numbers are stored.
type DedupScope uint8

// The scopes.
const (
	DedupQueue DedupScope = 0
	DedupGroup DedupScope = 1
)

// Overflow says what happens to a send beyond MaxMessages or MaxBytes.
type Overflow uint8

// The overflow policies. The numbers are stored.
const (
	OverflowReject     Overflow = 0
	OverflowDropOldest Overflow = 1 // of what nobody holds; MaxMessages counts no other
	OverflowClose      Overflow = 2 // memory queues: nothing more is taken, and the owner is told
)

// QueueConfig is what may be set on a queue. The zero value of each field is
// its default unless the field says otherwise; see DefaultQueueConfig.
//
// InOrder is for the queue of a session, whose one consumer knows what it was given:
// what comes back goes first, however often, where it takes turns otherwise, and is
// given again after its expiry, for the consumer to be told.
type QueueConfig struct {
	Kind              QueueKind         `json:"kind,omitzero"`
	VisibilityTimeout time.Duration     `json:"visibility_timeout"` // 0 to MaxVisibility
	Delay             time.Duration     `json:"delay,omitzero"`     // 0 to MaxDelay
	Retention         time.Duration     `json:"retention"`          // 0: for ever
	ReceiveWait       time.Duration     `json:"receive_wait,omitzero"`
	MaxMessageBytes   int64             `json:"max_message_bytes,omitzero"` // for frontends and copies; 0: no limit here
	MaxMessages       int64             `json:"max_messages,omitzero"`      // 0: no limit
	MaxBytes          int64             `json:"max_bytes,omitzero"`         // 0: no limit
	Overflow          Overflow          `json:"overflow,omitzero"`
	InOrder           bool              `json:"in_order,omitzero"` // see below
	Marks             Marks             `json:"marks,omitzero"`
	ContentDedup      bool              `json:"content_dedup,omitzero"`
	DedupScope        DedupScope        `json:"dedup_scope,omitzero"`
	Redelivery        Redelivery        `json:"redelivery,omitzero"`
	ExpiredToDLQ      bool              `json:"expired_to_dlq,omitzero"` // else dropped
	Routes            Routes            `json:"routes,omitzero"`
	Attributes        map[string]string `json:"attributes,omitzero"` // verbatim, for frontends (Policy, KmsMasterKeyId, ...)
	Tags              map[string]string `json:"tags,omitzero"`
}

// Redelivery is the policy for messages that come back.
type Redelivery struct {
	DeadLetterQueue string        `json:"dead_letter_queue,omitzero"` // name; empty: none
	MaxReceives     int           `json:"max_receives,omitzero"`      // 1 to 1000 with a dead-letter queue; 0: no limit
	InitialDelay    time.Duration `json:"initial_delay,omitzero"`
	Multiplier      float64       `json:"multiplier,omitzero"` // of each further delay; below 1 counts as 1
	MaxDelay        time.Duration `json:"max_delay,omitzero"`
}

// DefaultQueueConfig returns the configuration of a queue of kind for which
// nothing was asked: visibility timeout 30 s, retention 4 days.
func DefaultQueueConfig(kind QueueKind) QueueConfig {
	c := QueueConfig{Kind: kind, VisibilityTimeout: 30 * time.Second, Retention: DefaultRetention}
	if kind == KindFIFO {
		c.Marks = MarksSync
	}
	return c
}

// Queue describes a queue.
type Queue struct {
	Name       string
	ID         QID         // of the first incarnation: kept through purges
	QID        QID         // of the present incarnation
	CreatedAt  int64       // milliseconds since the epoch
	ModifiedAt int64       // milliseconds since the epoch
	Config     QueueConfig // maps are shared: read only
}

// QueueStats counts the messages of a queue. Ready + InFlight + Delayed is
// Messages, but for messages whose deletion is being committed.
type QueueStats struct {
	Messages int64
	Bytes    int64 // of bodies and attributes
	Ready    int64
	InFlight int64
	Delayed  int64
	OldestAt int64 // enqueue time of the oldest, milliseconds since the epoch; 0: none
	Waiters  int
	Arrived  uint64 // messages that came in since the queue was created; a purge leaves it
}

func (c *QueueConfig) clone() QueueConfig {
	d := *c
	d.Attributes, d.Tags = maps.Clone(c.Attributes), maps.Clone(c.Tags)
	d.Routes.CopyTo = append([]string(nil), c.Routes.CopyTo...) // nil if there is none
	return d
}

// Bounds of a configuration, beside those of a message.
const (
	maxReceiveWait   = time.Hour
	maxReceivesLimit = 1000
	maxMultiplier    = 1000
)

// check refuses what is out of bounds, or not for a queue of that name.
func (c *QueueConfig) check(name string) error {
	bad := func(what string, v any) error { return fmt.Errorf("%w: %s %v", ErrInvalidConfig, what, v) }
	within := func(what string, v, limit any) error {
		return fmt.Errorf("%w: %s %v is not between 0 and %v", ErrInvalidConfig, what, v, limit)
	}
	r := &c.Redelivery
	switch {
	case c.Kind > KindMemory:
		return bad("kind", c.Kind)
	case c.VisibilityTimeout < 0 || c.VisibilityTimeout > MaxVisibility:
		return within("visibility timeout", c.VisibilityTimeout, MaxVisibility)
	case c.Delay < 0 || c.Delay > MaxDelay:
		return within("delay", c.Delay, MaxDelay)
	case c.Retention < 0:
		return bad("retention", c.Retention)
	case c.ReceiveWait < 0 || c.ReceiveWait > maxReceiveWait:
		return within("receive wait", c.ReceiveWait, maxReceiveWait)
	case c.MaxMessageBytes < 0 || c.MaxMessages < 0 || c.MaxBytes < 0:
		return bad("maximum", min(c.MaxMessageBytes, c.MaxMessages, c.MaxBytes))
	case c.Marks > MarksSync || c.DedupScope > DedupGroup || c.Overflow > OverflowClose || c.Overflow == OverflowClose && c.Kind != KindMemory:
		return bad("policy", []any{c.Marks, c.DedupScope, c.Overflow})
	case r.MaxReceives < 0 || r.MaxReceives > maxReceivesLimit:
		return within("max receives", r.MaxReceives, maxReceivesLimit)
	case r.MaxReceives == 0 && r.DeadLetterQueue != "":
		return fmt.Errorf("%w: a dead-letter queue needs max receives, from 1 to %d", ErrInvalidConfig, maxReceivesLimit)
	case len(r.DeadLetterQueue) > MaxQueueNameBytes || !utf8.ValidString(r.DeadLetterQueue):
		return bad("name of a dead-letter queue, of bytes", len(r.DeadLetterQueue))
	case !(r.Multiplier >= 0 && r.Multiplier <= maxMultiplier): // NaN too
		return within("redelivery multiplier", r.Multiplier, maxMultiplier)
	case r.InitialDelay < 0 || r.InitialDelay > MaxVisibility:
		return within("initial redelivery delay", r.InitialDelay, MaxVisibility)
	case r.MaxDelay < 0 || r.MaxDelay > MaxVisibility:
		return within("longest redelivery delay", r.MaxDelay, MaxVisibility)
	}
	if err := c.Routes.Check(name); err != nil {
		return err
	}
	if c.Kind == KindMemory && !c.Routes.Empty() {
		return fmt.Errorf("%w: a memory queue has no routes", ErrInvalidConfig)
	}
	if c.Kind == KindFIFO {
		c.Marks = MarksSync
	}
	// A queue in use keeps its configuration in memory.
	if n := c.metadataBytes(); n > MaxConfigBytes {
		return bad("bytes of attributes and tags", n)
	}
	for _, m := range []map[string]string{c.Attributes, c.Tags} {
		if slices.ContainsFunc(slices.Collect(maps.Keys(m)), func(k string) bool { return !utf8.ValidString(k) || !utf8.ValidString(m[k]) }) {
			return bad("attribute", "not UTF-8")
		}
	}
	return nil
}

// metadataBytes is what attributes and tags come to.
func (c *QueueConfig) metadataBytes() int {
	n := 0
	for _, m := range []map[string]string{c.Attributes, c.Tags} {
		for k, v := range m {
			n += len(k) + len(v)
		}
	}
	return n
}

// pastRetention tells whether a message of that enqueue time has been kept long enough.
func (c *QueueConfig) pastRetention(enqueuedAt, now int64) bool {
	keep := c.Retention.Milliseconds()
	return keep > 0 && enqueuedAt != 0 && enqueuedAt+keep <= now
}

// backoff returns the delay after n failures; other if the policy has none.
func (r *Redelivery) backoff(n int, other time.Duration) time.Duration {
	d := r.InitialDelay
	if d == 0 {
		return min(other, MaxVisibility)
	}
	limit := r.MaxDelay
	if limit == 0 {
		limit = MaxVisibility
	}
	for range n - 1 {
		if r.Multiplier <= 1 || d >= limit {
			break
		}
		d = time.Duration(float64(d) * r.Multiplier)
	}
	return min(d, limit)
}

// expired tells whether a message's time is over: the queue's retention or its
// own expiry.
func (c *QueueConfig) expired(rec []byte, now int64) bool {
	if at := message.ExpiresAt(rec); at != 0 && at <= now {
		return true
	}
	keep := c.Retention.Milliseconds()
	return keep > 0 && message.EnqueuedAt(rec)+keep <= now
}

// deadLettersExpired tells whether what expires goes to the dead-letter queue. Others may
// wait for it there, so that it goes in time, also if nobody receives: see expiryScanAt.
func (c *QueueConfig) deadLettersExpired() bool { return c.Kind != KindMemory && c.ExpiredToDLQ }

// deadLetterAt returns when a message expires into the dead-letter queue, 0 if it does not.
func (c *QueueConfig) deadLetterAt(rec []byte) int64 {
	if !c.deadLettersExpired() {
		return 0
	}
	at := message.ExpiresAt(rec)
	if keep := c.Retention.Milliseconds(); keep > 0 && (at == 0 || message.EnqueuedAt(rec)+keep < at) {
		at = message.EnqueuedAt(rec) + keep
	}
	return at
}

// exceeded reports whether a queue with that many messages and bytes is over its limits.
func (c *QueueConfig) exceeded(messages, bytes int64) bool {
	return c.MaxMessages > 0 && messages > c.MaxMessages || c.MaxBytes > 0 && bytes > c.MaxBytes
}

func validQueueName(name string) bool {
	return name != "" && len(name) <= MaxQueueNameBytes && utf8.ValidString(name)
}
