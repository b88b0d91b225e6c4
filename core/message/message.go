// Package message defines messages, their stored record format, receipts, and the fields visible to selectors.
// Frontends use the aliases in package core.
package message

import (
	"time"

	"github.com/leasemq/broker/core/change"
)

// Limits of the record format.
const (
	MaxAttributes = 256 // per message
	MaxPriority   = 9   // highest priority; 0 is the lowest
)

// ID is a UUID that identifies a message across protocols, redeliveries and dead-lettering.
type ID [16]byte

// AttributeKind classifies an attribute.
type AttributeKind uint8

// Attribute kinds. The values are persisted.
const (
	AttributeUser     AttributeKind = 0 // SQS message attribute, MQTT user property, STOMP header
	AttributeSystem   AttributeKind = 1 // SQS system attribute, such as AWSTraceHeader or SenderId
	AttributeProperty AttributeKind = 2 // protocol property that has no field in Message
)

// Attribute is a named value attached to a message. Attributes are stored unchanged and in order. They are available to
// consumers on any protocol, not only the publisher's.
type Attribute struct {
	Kind  AttributeKind
	Name  string
	Type  string // SQS data type, such as "String" or "Number.int"; empty for other protocols
	Value []byte
}

// Origin is the protocol that published a message. The values are persisted.
type Origin uint8

// Message origins.
const (
	OriginCore Origin = iota
	OriginSQS
	OriginSTOMP
	OriginMQTT
	OriginAdmin
	OriginOpenWire
	// OriginPlugin stands for any frontend that is not built in. It uses the largest value that fits in the 4 bits that
	// a record has for the origin.
	OriginPlugin Origin = 15
)

// Message is a message to publish.
type Message struct {
	ID         ID     // generated if zero
	Body       []byte // copied by Publish
	Attributes []Attribute
	// Group names the message group. A FIFO queue requires it. A standard queue uses it to serve groups fairly.
	Group       string
	DedupID     string // deduplication ID for FIFO queues
	ContentType string
	Priority    uint8 // 0 to MaxPriority; used by priority queues
	// Delay postpones delivery, and is rounded up to milliseconds. A negative value selects the queue's default delay.
	Delay time.Duration
	TTL   time.Duration // if 0, only the queue's retention applies
	// ExpiresAt is an optional expiry time in Unix milliseconds. If the message also has a TTL, it expires at whichever
	// time comes first.
	ExpiresAt int64
	Origin    Origin
	// Internal makes the message bypass interceptors. It is set on messages that the broker generates itself, and on
	// copies of messages that were already published.
	Internal bool
	Topic    string // set by PublishTopic
}

// DeadLetter records why and from where a message was dead-lettered.
type DeadLetter struct {
	Source  string // queue it was dead-lettered from
	Reason  DeadLetterReason
	FirstAt int64 // when it was first dead-lettered, in Unix milliseconds
}

// DeadLetterReason is the cause of dead-lettering. The values are persisted.
type DeadLetterReason uint8

// Dead-letter reasons.
const (
	DeadLetterNone DeadLetterReason = iota
	DeadLetterMaxReceives
	DeadLetterExpired
	DeadLetterRejected
)

// Stored is a decoded message record.
type Stored struct {
	Seq           change.Seq
	ID            ID
	EnqueuedAt    int64 // Unix milliseconds
	ExpiresAt     int64 // Unix milliseconds; 0 if the message has no TTL
	Priority      uint8
	Origin        Origin
	DeadLetter    DeadLetter
	PriorReceives uint32 // number of times the message was received before it was dead-lettered

	Group       []byte
	DedupID     []byte
	ContentType []byte
	Topic       []byte // nil if published directly to a queue
	Body        []byte

	// attributes holds the message's attributes in encoded form. Read them with the Attributes method.
	attributes     []byte
	attributeCount int
	// ref locates the body if the body is shared between queues and therefore stored outside the record. In that case,
	// Body is nil until the body has been loaded.
	ref *BodyRef
}
