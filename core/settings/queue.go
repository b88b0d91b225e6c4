package settings

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/deliveryrate"
	"github.com/leasemq/broker/internal/printable"
)

// QueueKind determines how a queue orders its messages.
type QueueKind uint8

// Queue kinds. The values are persisted.
const (
	KindStandard QueueKind = 0
	KindFIFO     QueueKind = 1
	KindPriority QueueKind = 2
	// KindMemory is a queue that is never written to storage. core.Client.DeclareMemory creates one.
	KindMemory QueueKind = 3
)

// DeliveryRecords determines whether a receive with a visibility timeout waits until its delivery record (receive
// count and deadline) is durable. The values are persisted.
type DeliveryRecords uint8

// Delivery record policies. FIFO queues always use DeliveryRecordsSync.
const (
	// DeliveryRecordsAsync means that a receive does not wait for storage. The record of a message's first
	// delivery is written after 100 ms, and only if the message is still unsettled.
	DeliveryRecordsAsync DeliveryRecords = 0
	// DeliveryRecordsSync means that a receive waits until the delivery record is durable.
	DeliveryRecordsSync DeliveryRecords = 1
)

// DedupScope is the scope in which a deduplication ID is unique. The values are persisted.
type DedupScope uint8

// Deduplication scopes.
const (
	DedupQueue DedupScope = 0
	DedupGroup DedupScope = 1
)

// RetentionStart determines when the retention period of a dead letter starts. The values are persisted.
type RetentionStart uint8

// Starting points of the retention period. FIFO queues always use RetentionFromArrival.
const (
	RetentionFromSend    RetentionStart = 0 // when the message was due in its original queue, as in SQS
	RetentionFromArrival RetentionStart = 1 // when the message arrived in the dead-letter queue, as in ActiveMQ
)

// Overflow is the policy for a publish that would exceed MaxMessages or MaxBytes.
type Overflow uint8

// Overflow policies. The values are persisted.
const (
	OverflowReject Overflow = 0
	// OverflowDropOldest makes room by dropping the oldest messages. In-flight messages are never dropped, and do not
	// count toward MaxMessages.
	// In a memory shortage, a memory queue may lose the ability to redeliver them.
	OverflowDropOldest Overflow = 1
	OverflowClose      Overflow = 2 // memory queues only: reject all further messages and notify the owner
)

// Charge selects the quota that a stored queue counts toward. The quota belongs to the user who created the queue. The
// values are persisted.
type Charge uint8

// The values of Charge.
const (
	ChargeQueue Charge = 0
	// ChargeSubscription marks the queue of a durable subscription.
	//
	// Although internal queues normally bypass the ACL, a client needs the Manage permission to make such a queue FIFO
	// or give it OverflowReject. Either setting can make other clients' publishes fail.
	ChargeSubscription Charge = 1
	// ChargeNone means that the queue itself counts toward no quota. It is used for the queue of a persistent MQTT
	// session, because the MQTT frontend counts the session's subscriptions toward the quota instead.
	ChargeNone Charge = 2
)

// RetentionImmediate is the QueueConfig.Retention that treats every message as if it had core.TTLImmediate.
const RetentionImmediate = time.Millisecond

// QueueConfig holds the settings of a queue. The zero value describes a standard queue that has the default visibility
// timeout and keeps its messages until they are deleted. DefaultQueueConfig also sets the default retention period.
//
// To create a queue whose VisibilityTimeout is zero, use [message.Immediately], or list "visibility_timeout" with
// SetExplicit.
//
// InOrder is for a queue that belongs to one session, such as an MQTT session. The session's client remembers which
// messages it has been sent, and expects them to be resent in the same order. With InOrder, requeued messages are
// therefore always redelivered first, even if they have expired or have been received many times.
//
// OrphanExpiry, if set, replaces IdleExpiry once the queue has survived a restart or failover. A queue that then stays
// unused for OrphanExpiry is deleted, even if it has messages.
type QueueConfig struct {
	Kind              QueueKind     `json:"kind,omitzero"`
	VisibilityTimeout time.Duration `json:"visibility_timeout"`   // 0 to MaxVisibility
	Delay             time.Duration `json:"delay,omitzero"`       // 0 to MaxDelay
	Retention         time.Duration `json:"retention"`            // 0 means forever
	IdleExpiry        time.Duration `json:"idle_expiry,omitzero"` // 0 means that an unused queue is kept
	// DiscardIdle lets idle expiry delete the queue even if it has messages.
	DiscardIdle bool `json:"discard_idle,omitzero"`
	// OrphanExpiry replaces IdleExpiry after a restart or failover, as described above.
	OrphanExpiry time.Duration `json:"orphan_expiry,omitzero"`
	// Prefetch limits each subscriber's unacknowledged messages. The frontends enforce it; see PrefetchLimit.
	Prefetch    int           `json:"prefetch,omitzero"`
	ReceiveWait time.Duration `json:"receive_wait,omitzero"`
	// MaxMessageBytes is the size of the largest message that the queue accepts. Zero means no limit. See
	// [message.Message.SizeBytes] for what counts.
	MaxMessageBytes int64           `json:"max_message_bytes,omitzero"`
	MaxMessages     int64           `json:"max_messages,omitzero"` // 0 means no limit
	MaxBytes        int64           `json:"max_bytes,omitzero"`    // 0 means no limit
	Overflow        Overflow        `json:"overflow,omitzero"`
	InOrder         bool            `json:"in_order,omitzero"`
	Charge          Charge          `json:"charge,omitzero"` // fixed when the queue is created
	DeliveryRecords DeliveryRecords `json:"delivery_records,omitzero"`
	ContentDedup    bool            `json:"content_dedup,omitzero"`
	DedupScope      DedupScope      `json:"dedup_scope,omitzero"`
	Redelivery      Redelivery      `json:"redelivery,omitzero"`
	// ExpiredToDLQ dead-letters expired messages instead of dropping them.
	ExpiredToDLQ bool              `json:"expired_to_dlq,omitzero"`
	Forwarding   Forwarding        `json:"forwarding,omitzero"`
	Shards       ShardSet          `json:"shards,omitzero"`     // see core.Queue.Placement for the result
	Attributes   map[string]string `json:"attributes,omitzero"` // opaque frontend data, such as the SQS Policy
	Tags         map[string]string `json:"tags,omitzero"`
	Provenance

	RetentionFrom RetentionStart `json:"retention_from,omitzero"`
	// ForDeadLetters marks a queue that the broker created to hold dead letters. Such a queue inherits no dead-letter
	// settings from policies.
	ForDeadLetters bool `json:"for_dead_letters,omitzero"`
	// AutoCreated marks a queue that was created on first use, so that policies can select such queues.
	AutoCreated bool `json:"auto_created,omitzero"`
	// PausedAt is when an operator paused delivery, in Unix milliseconds, or 0. Receives find no messages in a paused
	// queue, and all other operations work as usual. It has no setting key, so files and policies cannot change it.
	PausedAt int64 `json:"paused_at,omitzero"`
	// History is how long the queue keeps a record of each finished message. 0 means that it keeps none.
	History time.Duration `json:"history,omitzero"`
	// DeliveryRate limits the deliveries to all consumers together, as in "50/s". It is empty if there is no limit.
	DeliveryRate string `json:"delivery_rate,omitzero"`
}

// The keys of History and DeliveryRate.
const (
	KeyHistory      = "history"
	KeyDeliveryRate = "delivery_rate"
)

// DefaultQueueConfig returns the defaults of SQS for a queue kind: a 30-second visibility timeout and 4 days of retention.
// They cannot change, because a stored queue without Provenance.Defaults refers to them. Prefer [UnlimitedQueueConfig].
func DefaultQueueConfig(kind QueueKind) QueueConfig {
	c := QueueConfig{Kind: kind, VisibilityTimeout: 30 * time.Second, Retention: DefaultRetention}
	if kind == KindFIFO {
		c.DeliveryRecords = DeliveryRecordsSync
	}
	return c
}

// UnlimitedQueueConfig returns the defaults for a queue that an operator creates, or a protocol without a retention
// period. The queue keeps its messages until they are deleted. If it is given a retention period, that of a dead letter
// starts on arrival.
func UnlimitedQueueConfig(kind QueueKind) QueueConfig {
	c := DefaultQueueConfig(kind)
	c.Retention = 0
	c.RetentionFrom = RetentionFromArrival
	c.SaveDefaults()
	return c
}

// GeneratesDedupIDs reports whether the queue treats a message without a deduplication ID as unique. That holds for a FIFO
// queue that was created on first use, until someone chooses a value for ContentDedup.
func (c *QueueConfig) GeneratesDedupIDs() bool {
	const key = "content_dedup"
	if c.Kind != KindFIFO || !c.AutoCreated || c.ContentDedup {
		return false
	}
	return !slices.Contains(c.Explicit, key) && c.InheritedFrom(key) == ""
}

// RequiresDedupID reports whether the queue refuses a message without a deduplication ID.
func (c *QueueConfig) RequiresDedupID() bool {
	return c.Kind == KindFIFO && !c.ContentDedup && !c.GeneratesDedupIDs()
}

// FillDefaults gives a new queue the default visibility timeout if nobody has chosen one.
func (c *QueueConfig) FillDefaults() {
	if c.VisibilityTimeout == 0 && c.Defaults == nil && !slices.Contains(c.Explicit, "visibility_timeout") {
		c.VisibilityTimeout = DefaultQueueConfig(c.Kind).VisibilityTimeout
	}
}

// Clone returns a copy of c with its own Attributes, Tags and Forwarding.CopyTo.
func (c *QueueConfig) Clone() QueueConfig {
	d := *c
	d.Attributes = maps.Clone(c.Attributes)
	d.Tags = maps.Clone(c.Tags)
	d.Forwarding.CopyTo = append([]string(nil), c.Forwarding.CopyTo...) // normalizes empty to nil
	return d
}

// Configuration limits.
const (
	MaxReceiveWait   = time.Hour
	maxReceivesLimit = 1000
	maxMultiplier    = 1000
	maxPrefetch      = 120_000
	maxHistory       = 3650 * 24 * time.Hour
)

// Validate checks the configuration of the named queue. Errors wrap ErrInvalidConfig. It also replaces
// message.Immediately with an explicit 0, and makes the delivery records of a FIFO queue synchronous.
func (c *QueueConfig) Validate(name string) error {
	bad := func(what string, v any) error { return fmt.Errorf("%w: %s %v", ErrInvalidConfig, what, v) }
	within := func(what string, v, limit any) error {
		return fmt.Errorf("%w: %s %v is not between 0 and %v", ErrInvalidConfig, what, v, limit)
	}
	if c.VisibilityTimeout == message.Immediately {
		c.VisibilityTimeout = 0
		c.SetExplicit("visibility_timeout")
	}
	r := &c.Redelivery
	switch {
	case c.Kind > KindMemory:
		return bad("kind", c.Kind)
	case c.VisibilityTimeout < 0 || c.VisibilityTimeout > MaxVisibility:
		return within("visibility_timeout", c.VisibilityTimeout, MaxVisibility)
	case c.Delay < 0 || c.Delay > MaxDelay:
		return within("delay", c.Delay, MaxDelay)
	case c.Retention < 0:
		return bad("retention must not be negative, got", c.Retention)
	case c.History < 0 || c.History > maxHistory:
		return within(KeyHistory, c.History, maxHistory)
	case c.Kind == KindMemory && (c.History != 0 || c.DeliveryRate != ""):
		return fmt.Errorf("%w: a memory queue cannot have a history or a delivery rate", ErrInvalidConfig)
	case c.IdleExpiry < 0:
		return bad("idle_expiry must not be negative, got", c.IdleExpiry)
	case c.Prefetch < 0 || c.Prefetch > maxPrefetch:
		return within("prefetch", c.Prefetch, maxPrefetch)
	case c.ReceiveWait < 0 || c.ReceiveWait > MaxReceiveWait:
		return within("receive_wait", c.ReceiveWait, MaxReceiveWait)
	case c.MaxMessageBytes < 0 || c.MaxMessages < 0 || c.MaxBytes < 0:
		return bad("max_message_size, max_messages and max_size must not be negative, got",
			min(c.MaxMessageBytes, c.MaxMessages, c.MaxBytes))
	case c.Overflow == OverflowClose && c.Kind != KindMemory:
		return bad("overflow must be reject or drop-oldest for a stored queue, got", "close")
	case c.DeliveryRecords > DeliveryRecordsSync || c.DedupScope > DedupGroup || c.Overflow > OverflowClose:
		return bad("policy", []any{c.DeliveryRecords, c.DedupScope, c.Overflow})
	case r.MaxReceives < 0 || r.MaxReceives > maxReceivesLimit:
		return within("dead_letter.max_receives", r.MaxReceives, maxReceivesLimit)
	case r.MaxReceives == 0 && r.DeadLetterQueue != "":
		return fmt.Errorf("%w: dead_letter.queue requires dead_letter.max_receives, from 1 to %d",
			ErrInvalidConfig, maxReceivesLimit)
	case r.DeadLetterQueue != "" && !ValidQueueName(r.DeadLetterQueue):
		return bad("dead_letter.queue must be UTF-8 of at most 256 bytes without control characters, got",
			fmt.Sprintf("%.100q", r.DeadLetterQueue))
	case !(r.Multiplier >= 0 && r.Multiplier <= maxMultiplier): // also rejects NaN
		return within("redelivery.multiplier", r.Multiplier, maxMultiplier)
	case r.InitialDelay < 0 || r.InitialDelay > MaxVisibility:
		return within("redelivery.delay", r.InitialDelay, MaxVisibility)
	case r.MaxDelay < 0 || r.MaxDelay > MaxVisibility:
		return within("redelivery.max_delay", r.MaxDelay, MaxVisibility)
	}

	if _, err := deliveryrate.Interval(c.DeliveryRate); err != nil {
		return fmt.Errorf("%w: %s: %w", ErrInvalidConfig, KeyDeliveryRate, err)
	}
	if err := cmp.Or(c.Forwarding.Check(name), c.Shards.check()); err != nil {
		return err
	}
	if c.Kind == KindMemory && !c.Forwarding.Empty() {
		return fmt.Errorf("%w: a memory queue cannot forward messages", ErrInvalidConfig)
	}
	if c.Kind == KindFIFO {
		c.DeliveryRecords = DeliveryRecordsSync
	}
	// Attributes and tags stay in memory while the queue is loaded, so their size is limited.
	if n := c.MetadataBytes(); n > MaxConfigBytes {
		return within("total size of attributes and tags", n, MaxConfigBytes)
	}
	for _, m := range []map[string]string{c.Attributes, c.Tags} {
		for key, value := range m {
			if !utf8.ValidString(key) || !utf8.ValidString(value) {
				return fmt.Errorf("%w: attributes and tags must be valid UTF-8", ErrInvalidConfig)
			}
		}
	}
	return nil
}

// MetadataBytes returns the total size of the attributes and tags.
func (c *QueueConfig) MetadataBytes() int {
	n := 0
	for _, m := range []map[string]string{c.Attributes, c.Tags} {
		for k, v := range m {
			n += len(k) + len(v)
		}
	}
	return n
}

// DeliveryInterval returns the time between two deliveries at DeliveryRate, or 0 if there is no limit.
func (c *QueueConfig) DeliveryInterval() time.Duration {
	interval, _ := deliveryrate.Interval(c.DeliveryRate) // Validate has checked it
	return interval
}

// Paused reports whether delivery is paused; see PausedAt.
func (c *QueueConfig) Paused() bool { return c.PausedAt != 0 }

// NoPrefetch is the PrefetchLimit of a queue whose subscribers must ask for each message.
const NoPrefetch = -1

// PrefetchLimit returns NoPrefetch if a user or a policy has set Prefetch to 0. Otherwise it returns Prefetch, and 0
// selects the protocol's default.
func (c *QueueConfig) PrefetchLimit() int {
	if c.Prefetch == 0 && (slices.Contains(c.Explicit, "prefetch") || c.InheritedFrom("prefetch") != "") {
		return NoPrefetch
	}
	return c.Prefetch
}

// Retries reports whether the queue has settings for redelivering a message that its consumer has given up on. A memory
// queue never does, because no policy can limit the number of its redeliveries.
func (c *QueueConfig) Retries() bool {
	return c.Kind != KindMemory && (c.Redelivery.InitialDelay > 0 || c.Redelivery.MaxReceives > 0)
}

// PastRetention reports whether a message with the given enqueue time is older than the queue's retention period.
func (c *QueueConfig) PastRetention(enqueuedAt, now int64) bool {
	keep := c.Retention.Milliseconds()
	return keep > 0 && enqueuedAt != 0 && enqueuedAt+keep <= now
}

// DeadLettersExpired reports whether expired messages go to the dead-letter queue. If so, a timer looks for expired
// messages, because they must be dead-lettered even if the queue has no consumers.
func (c *QueueConfig) DeadLettersExpired() bool { return c.Kind != KindMemory && c.ExpiredToDLQ }

// OperatorRejects reports whether an internal queue uses OverflowReject, with limits that its subscriber cannot have
// chosen. Clients can choose these settings only for a durable subscription.
func (c *QueueConfig) OperatorRejects() bool {
	if c.Overflow != OverflowReject {
		return false
	}
	if c.Charge != ChargeSubscription {
		return true
	}
	ownLimit := slices.Contains(c.Explicit, "max_messages") || slices.Contains(c.Explicit, "max_size")
	return c.InheritedFrom("overflow") != "" && !ownLimit
}

// LimitExcludesPrefetch reports whether a subscription may hold as many messages as its subscribers can prefetch, in
// addition to MaxMessages. It is false for a limit that was set on the subscription itself.
func (c *QueueConfig) LimitExcludesPrefetch() bool {
	return c.Overflow == OverflowDropOldest && !slices.Contains(c.Explicit, "max_messages")
}

// Exceeded reports whether a queue with that many messages and bytes is over its limits.
func (c *QueueConfig) Exceeded(messages, bytes int64) bool {
	tooMany := c.MaxMessages > 0 && messages > c.MaxMessages
	tooLarge := c.MaxBytes > 0 && bytes > c.MaxBytes
	return tooMany || tooLarge
}

// DropsOldest reports whether the queue has a limit that it keeps by dropping messages.
func (c *QueueConfig) DropsOldest() bool {
	return c.Overflow == OverflowDropOldest && (c.MaxMessages > 0 || c.MaxBytes > 0)
}

// Excess estimates how many messages OverflowDropOldest drops from a backlog, and names the limit that causes it. It
// assumes that all messages have the same size.
func (c *QueueConfig) Excess(messages, inFlight, bytes int64) (setting string, n int64) {
	if c.MaxMessages > 0 {
		n = max(messages-inFlight-c.MaxMessages, 0)
	}
	if c.MaxBytes > 0 && bytes > c.MaxBytes {
		kept := max(int64(float64(messages)*float64(c.MaxBytes)/float64(bytes)), inFlight+1)
		if messages-kept > n {
			return "max_size", messages - kept
		}
	}
	return "max_messages", n
}

// ValidQueueName reports whether name has 1 to MaxQueueNameBytes bytes of valid UTF-8, without control characters.
func ValidQueueName(name string) bool {
	return name != "" && len(name) <= MaxQueueNameBytes &&
		utf8.ValidString(name) && !strings.ContainsFunc(name, printable.IsControl)
}

// ImplicitQueueConfig returns the default settings of a queue that is created on first use. Set subscription if the queue
// will hold a topic subscription.
//
// A name ending in .fifo selects a FIFO queue. The queue has no size limit and its messages never expire, as in
// ActiveMQ and RabbitMQ.
func ImplicitQueueConfig(name string, subscription bool) QueueConfig {
	kind := KindStandard
	if strings.HasSuffix(name, ".fifo") {
		kind = KindFIFO
	}
	c := UnlimitedQueueConfig(kind)
	if subscription {
		// This marks the queue as a subscription, whose limits must state an overflow. Those of earlier releases drop.
		c.Overflow = OverflowDropOldest
	}
	c.SaveDefaults()
	c.AutoCreated = true
	return c
}
