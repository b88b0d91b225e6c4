package core

import (
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/lanes"
	"github.com/leasemq/broker/core/message"
)

// Message and queue limits.
const (
	MaxAttributes     = message.MaxAttributes // per message
	MaxAttributeBytes = 1 << 20               // total size of a message's attribute names, types and values
	// MaxGroupBytes limits the length of Message.Group. The same limit applies to DedupID and to ContentType.
	MaxGroupBytes = 256
	MaxPriority   = message.MaxPriority // highest priority level; the lowest is 0 and the default is 4
	MaxInFlight   = lanes.MaxInFlight   // in-flight messages per queue
	dedupWindow   = 5 * time.Minute
)

// Published is the result of publishing one message.
type Published struct {
	ID  MessageID
	Seq Seq
	// Duplicate is set if the message repeats an earlier one and was not stored. ID and Seq then identify the earlier
	// message.
	Duplicate bool
}

// Delivery is a leased message. Its byte slices may be retained but must not be modified.
type Delivery struct {
	Stored
	State       MessageState
	Receipt     Receipt
	Redelivered bool // delivered before, or possibly delivered before a crash
	// FirstOfGroup is set if this delivery made the receiving StickyConsumer the holder of the message's sticky group.
	FirstOfGroup bool
}

// Deleted reports whether the queue has already deleted the message, because of ReceiveOptions.AtMostOnce. Such a
// delivery has no receipt. A caller that cannot pass it on must count it with [Client.Discards].
func (d *Delivery) Deleted() bool { return d.Receipt.Queue == 0 }

// Message types, documented in package message.
type (
	// MessageID is the UUID of a message.
	MessageID = message.ID
	// Message is a message to publish. See [message.Message] in package core/message for its fields.
	Message = message.Message
	// Stored is a message read from a queue. See [message.Stored] in package core/message for its fields.
	Stored = message.Stored
	// Attribute is a named value attached to a message.
	Attribute = message.Attribute
	// AttributeKind classifies an Attribute.
	AttributeKind = message.AttributeKind
	// Priority is the priority that a publisher asks for.
	Priority = message.Priority
	// Origin is the protocol that published a message.
	Origin = message.Origin
	// DeadLetter records why and from where a message was dead-lettered.
	DeadLetter = message.DeadLetter
	// DeadLetterReason is the cause of dead-lettering.
	DeadLetterReason = message.DeadLetterReason
	// MessageKey identifies a stored message among those of all shards.
	MessageKey = message.Key

	// Receipt identifies one delivery of a message.
	Receipt = message.Receipt
)

// Storage types, documented in package change.
type (
	// Seq is a node-wide sequence number.
	Seq = change.Seq
	// QID identifies the key space that stores a queue's messages. A purge gives the queue a new QID.
	QID = change.QID
	// Place says where a message is stored within its queue. It names the message's lane. For a delayed message, it
	// also holds the due time.
	Place = change.Place
	// PlaceKind is a type of lane.
	PlaceKind = change.PlaceKind
	// Ref identifies a stored message.
	Ref = change.Ref
	// MessageState is the delivery record of a message.
	MessageState = change.MessageState
	// Store is the read interface of storage.
	Store = change.Store
	// Committer makes changes durable.
	Committer = change.Committer
	// Boot describes the state of storage at startup.
	Boot = change.Boot
)

// Constants of the aliased types.
const (
	AttributeUser         = message.AttributeUser
	AttributeSystem       = message.AttributeSystem
	AttributeProperty     = message.AttributeProperty
	OriginCore            = message.OriginCore
	OriginSQS             = message.OriginSQS
	OriginSTOMP           = message.OriginSTOMP
	OriginMQTT            = message.OriginMQTT
	OriginAdmin           = message.OriginAdmin
	OriginOpenWire        = message.OriginOpenWire
	OriginAMQP            = message.OriginAMQP
	OriginPlugin          = message.OriginPlugin
	DeadLetterNone        = message.DeadLetterNone
	DeadLetterMaxReceives = message.DeadLetterMaxReceives
	DeadLetterExpired     = message.DeadLetterExpired
	DeadLetterRejected    = message.DeadLetterRejected
	PriorityLowest        = message.PriorityLowest
	Immediately           = message.Immediately
	PlaceTail             = change.PlaceTail
	PlacePriority         = change.PlacePriority
	PlaceGroup            = change.PlaceGroup
	PlaceDelayed          = change.PlaceDelayed
)

// NewMessageID returns a random (version 4) UUID.
func NewMessageID() MessageID { return message.NewID() }

// Exactly returns the value of Message.Delay or ReceiveOptions.Visibility that stands for d, rather than for the
// queue's default. It converts a duration of zero or less to Immediately.
func Exactly(d time.Duration) time.Duration {
	if d <= 0 {
		return Immediately
	}
	return d
}

// orDefault is the inverse of Exactly. It returns the duration that d stands for, given the queue's default.
func orDefault(d, queueDefault time.Duration) time.Duration {
	switch {
	case d == Immediately:
		return 0
	case d <= 0:
		return queueDefault
	}
	return d
}

// TTLImmediate is the value of Message.TTL for a message that a client sent with a time to live of zero. The message is
// delivered only if a consumer is ready when it arrives, and it is never redelivered. It is stored with an expiry time
// equal to its enqueue time.
const TTLImmediate = time.Nanosecond
