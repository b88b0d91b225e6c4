package wire

import "strconv"

// ObjectID is a ConnectionID, SessionID, ConsumerID or ProducerID.
type ObjectID interface{ objectID() }

// ConnectionID identifies a connection. The client chooses it, and keeps it when it reconnects.
type ConnectionID string

// SessionID identifies a session within a connection.
type SessionID struct {
	ConnectionID ConnectionID
	Value        int64
}

// ConsumerID identifies a consumer within a session.
type ConsumerID struct {
	ConnectionID ConnectionID
	SessionID    int64
	Value        int64
}

// ProducerID identifies a producer within a session.
type ProducerID struct {
	ConnectionID ConnectionID
	SessionID    int64
	Value        int64
}

func (ConnectionID) objectID() {}
func (SessionID) objectID()    {}
func (ConsumerID) objectID()   {}
func (ProducerID) objectID()   {}

// String returns the ID as Java clients print it.
func (id ConsumerID) String() string { return ProducerID(id).String() }

// String returns the ID as Java clients print it.
func (id ProducerID) String() string { return string(id.appendTo(make([]byte, 0, 96))) }

func (id ProducerID) appendTo(b []byte) []byte {
	b = append(b, id.ConnectionID...)
	b = strconv.AppendInt(append(b, ':'), id.SessionID, 10)
	return strconv.AppendInt(append(b, ':'), id.Value, 10)
}

// MessageID identifies a message. Clients detect duplicates by ProducerID and ProducerSequenceID.
type MessageID struct {
	TextView           string // if set, replaces the JMSMessageID; since version 10
	ProducerID         ProducerID
	ProducerSequenceID int64
	BrokerSequenceID   int64 // set by the broker; clients return it in acknowledgements and in RemoveInfo
}

// String returns the JMSMessageID.
func (id MessageID) String() string {
	switch {
	case id.TextView == "":
		b := append(id.ProducerID.appendTo(make([]byte, 0, 128)), ':')
		return string(strconv.AppendInt(b, id.ProducerSequenceID, 10))
	case len(id.TextView) >= 3 && id.TextView[:3] == "ID:":
		return id.TextView
	}
	return "ID:" + id.TextView
}

// TransactionID identifies a transaction. The zero value means that there is no transaction.
type TransactionID struct {
	ConnectionID ConnectionID
	Value        int64
	XID          XID // set for an XA transaction, whose other fields are zero
}

// XID is the encoded identifier of an XA transaction branch.
type XID string

// maxXIDBytes bounds an encoded XID. The XA specification allows 64 bytes for each of its two parts.
const maxXIDBytes = 512

// IsZero reports whether id names no transaction.
func (id TransactionID) IsZero() bool { return id == TransactionID{} }

// DestinationKind is the type of a Destination.
type DestinationKind byte

// The kinds of destination.
const (
	Queue     DestinationKind = 100
	Topic     DestinationKind = 101
	TempQueue DestinationKind = 102
	TempTopic DestinationKind = 103
)

// Destination names a queue or topic. The zero value means that there is no destination.
type Destination struct {
	Kind DestinationKind
	Name string // a composite destination has several names, separated by commas
}

// IsZero reports whether d names no destination.
func (d Destination) IsZero() bool { return d.Kind == 0 }

// IsTemporary reports whether d is a temporary queue or topic.
func (d Destination) IsTemporary() bool { return d.Kind == TempQueue || d.Kind == TempTopic }

// String returns d as Java clients print it, such as "queue://orders". It returns "" for the zero value.
func (d Destination) String() string {
	switch d.Kind {
	case Queue:
		return "queue://" + d.Name
	case Topic:
		return "topic://" + d.Name
	case TempQueue:
		return "temp-queue://" + d.Name
	case TempTopic:
		return "temp-topic://" + d.Name
	}
	return ""
}

// Exception is a Java exception as text. The zero value means that there is no exception.
//
// Java clients instantiate the class that Class names (CVE-2023-46604). Send only constant class names, and never one
// that a peer supplied.
type Exception struct {
	Class   string
	Message string // truncated when written, if it is very long
}

// String returns e as Java prints an exception: the class, followed by the message if there is one.
func (e Exception) String() string {
	if e.Class == "" || e.Message == "" {
		return e.Class + e.Message
	}
	return e.Class + ": " + e.Message
}
