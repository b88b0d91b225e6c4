package core

import (
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
)

// Bounds of a message.
const (
	MaxBodyBytes      = 16 << 20              // bytes; frontends have lower limits of their own
	MaxAttributes     = message.MaxAttributes // attributes a message
	MaxAttributeBytes = 1 << 20               // bytes of names, types and values, all attributes of a message
	MaxQueueNameBytes = 256                   // bytes of UTF-8
	MaxConfigBytes    = 64 << 10              // bytes of names and values, all attributes and tags of a queue
	MaxGroupBytes     = 256                   // bytes of a message group, deduplication id, content type or traceparent
	MaxPriority       = message.MaxPriority   // 0 lowest, 9 highest, 4 the default of JMS
	MaxInFlight       = 120_000               // leases a queue
	MaxVisibility     = 12 * time.Hour
	DefaultRetention  = 4 * 24 * time.Hour
	dedupWindow       = 5 * time.Minute
	MaxDelay          = 365 * 24 * time.Hour
)

// Published tells what became of a message that was sent.
type Published struct {
	ID        MessageID
	Seq       Seq
	Duplicate bool // ID and Seq are those of the first send; nothing was stored
}

// Delivery is a message under lease. Its byte slices are views of immutable
// buffers: the receiver may keep them, and never writes to them.
type Delivery struct {
	Stored
	State        MessageState
	Receipt      Receipt
	Redelivered  bool // it was, or after a crash may have been, delivered before
	FirstOfGroup bool // the first of its group that the Consumer was given since it has that
}

// Message types, documented in package message.
type (
	MessageID        = message.ID
	Message          = message.Message
	Stored           = message.Stored
	Attribute        = message.Attribute
	AttributeKind    = message.AttributeKind
	Origin           = message.Origin
	DeadLetter       = message.DeadLetter
	DeadLetterReason = message.DeadLetterReason
	Receipt          = message.Receipt
)

// Storage types, documented in package change.
type (
	Seq          = change.Seq
	QID          = change.QID
	Place        = change.Place
	PlaceKind    = change.PlaceKind
	Ref          = change.Ref
	MessageState = change.MessageState
	Store        = change.Store
	Committer    = change.Committer
	Boot         = change.Boot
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
	OriginPlugin          = message.OriginPlugin
	DeadLetterNone        = message.DeadLetterNone
	DeadLetterMaxReceives = message.DeadLetterMaxReceives
	DeadLetterExpired     = message.DeadLetterExpired
	DeadLetterRejected    = message.DeadLetterRejected
	ReceiptHandleBytes    = message.ReceiptHandleBytes
	PlaceTail             = change.PlaceTail
	PlacePriority         = change.PlacePriority
	PlaceGroup            = change.PlaceGroup
	PlaceDelayed          = change.PlaceDelayed
)

// NewMessageID returns a random (version 4) UUID.
func NewMessageID() MessageID { return message.NewID() }

// MakeSeq returns the first sequence number of a term.
func MakeSeq(term uint32) Seq { return change.MakeSeq(term) }
