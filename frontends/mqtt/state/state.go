// Package state defines the record names and binary encoding of stored MQTT sessions. It depends on neither
// the packet codec nor the core.
package state

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// ErrCorrupt reports a record that cannot be decoded.
var ErrCorrupt = errors.New("corrupt MQTT session record")

const (
	version = 1
	// maxNameBytes limits the length of an escaped client ID. Key uses a hash for an ID that would be longer.
	maxNameBytes = 200
	maxUserBytes = 48 // like maxNameBytes, for a user name; together they fit the name of a queue
)

// Prefix is the name prefix of every session record.
const Prefix = "mqtt/session/"

// TermEnds is the name of the record that says when the connections of earlier primaries ended. It holds a JSON object that
// maps the WillAt of a connected [Session] to the time at which the next primary started.
const TermEnds = "mqtt/term-ends"

// Import is the name of the record that says how far the import of another broker's retained messages has come. It holds
// ImportBegun or ImportEnded.
const Import = "mqtt/import"

// Values of the record Import.
const (
	ImportBegun = "begun"
	ImportEnded = "ended"
)

// Key encodes a client ID for use in queue and record names. Letters, digits, "-", "_" and "." are kept and other bytes
// become %XX. If the result would be too long, "%%" and a hash are used instead.
func Key(clientID string) string { return escape(clientID, maxNameBytes) }

// SessionKey identifies a user's session. It is USER/CLIENT, with both parts encoded as by [Key]. For an anonymous
// client, it is only CLIENT.
func SessionKey(user, clientID string) string {
	if user == "" {
		return Key(clientID)
	}
	return escape(user, maxUserBytes) + "/" + Key(clientID)
}

// Key returns the session's [SessionKey].
func (s *Session) Key() string { return SessionKey(s.Principal, s.ClientID) }

func escape(name string, limit int) string {
	var b strings.Builder
	for i := 0; i < len(name) && b.Len() <= limit; i++ {
		if c := name[i]; verbatim(c) {
			b.WriteByte(c)
		} else {
			fmt.Fprintf(&b, "%%%02X", c)
		}
	}
	if b.Len() <= limit {
		return b.String()
	}
	sum := sha256.Sum256([]byte(name))
	return "%%" + hex.EncodeToString(sum[:16])
}

// recordPrefix returns the prefix of a session's records of one kind. It replaces the slash in the key, because the
// prefix of the anonymous client "ann" would otherwise include all sessions of the user "ann".
func recordPrefix(kind, key string) string {
	return "mqtt/" + kind + "/" + strings.Replace(key, "/", ":", 1) + "/"
}

func verbatim(c byte) bool {
	alphanumeric := (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9')
	return alphanumeric || c == '-' || c == '_' || c == '.'
}

// Queue returns the name of a persistent session's queue.
func Queue(key string) string { return "mqtt/" + key }

// Name returns the name of a session's record.
func Name(key string) string { return Prefix + key }

// In returns the name prefix of the records that track a client's unfinished QoS 2 publishes. There is one record for
// each packet ID that awaits PUBREL.
func In(key string) string { return recordPrefix("in", key) }

// Out returns the name prefix of the records that track unfinished QoS 2 deliveries to a client. There is one record
// for each packet ID that awaits PUBCOMP.
func Out(key string) string { return recordPrefix("out", key) }

// Replays returns the prefix of a session's [Replay] records.
func Replays(key string) string { return recordPrefix("replay", key) }

// ReplayName returns the name of the [Replay] record for a subscription.
func ReplayName(key, filter string) string {
	sum := sha256.Sum256([]byte(filter))
	return Replays(key) + hex.EncodeToString(sum[:16])
}

// WithID builds a record name by appending a packet ID, as four hex digits, to a prefix from [In] or [Out].
func WithID(prefix string, id uint16) string {
	const digits = "0123456789abcdef"
	return prefix + string([]byte{digits[id>>12], digits[id>>8&15], digits[id>>4&15], digits[id&15]})
}

// ID extracts the packet ID from a name returned by [WithID].
func ID(name string) (uint16, bool) {
	if len(name) < 4 {
		return 0, false
	}
	n, err := strconv.ParseUint(name[len(name)-4:], 16, 16)
	return uint16(n), err == nil
}

// Session is the stored state of a session.
type Session struct {
	ClientID  string
	Principal string
	Expiry    uint32 // session expiry interval in seconds
	Connected bool
	Deadline  int64 // expiry time in Unix milliseconds; 0 while connected
	WillAt    int64 // time to publish the will, in Unix milliseconds; while connected, when the primary started
	Will      *Will
	// Groups lists the user's ACL groups, which decide whether the will may be published. They are stored only if
	// there is a will.
	Groups []string
	Listed bool // see core.Principal; a removed user's will is not published
	// Subs holds the shared subscriptions and most QoS 0 subscriptions. The session's other subscriptions are stored as
	// bindings of its queue.
	Subs []Sub
	// HasQueue records that the session's queue was created. If the queue is later found missing, the session ends.
	HasQueue bool
	// Sent lists the sequence numbers of the QoS 2 deliveries that awaited PUBREC when the record was written.
	Sent []uint64
}

// Replay records the progress of copying a subscription's retained messages into the session's queue. It is
// deleted when the replay finishes.
type Replay struct {
	Filter string
	After  string // last topic copied; empty at the start
}

// Will is a stored will message.
type Will struct {
	Topic         string
	Payload       []byte
	QoS           byte
	Retain        bool
	Format        bool
	Delay         uint32 // Will Delay Interval, in seconds
	Expiry        uint32 // message expiry interval in seconds; 0 means never
	ContentType   string
	ResponseTopic string
	Correlation   []byte
	Users         [][2]string
	// Zeros has a bit for each will property that the client sent with a zero value instead of omitting it. The bits
	// are those of wire.Will.Zeros. The encoding has room for at most 5 bits.
	Zeros byte
}

// Sub is a subscription.
type Sub struct {
	Filter          string
	QoS             byte
	NoLocal         bool
	RetainPublished bool
	ID              uint32

	// Bound is true if the subscription is stored as a binding on the session's reliable (QoS 1 and 2) queue, rather
	// than in the session record. Append does not encode this field.
	Bound bool
}

// Flag bits in the encodings of Session, Will and Sub.
const (
	flagConnected = 1 << iota
	flagWill
	flagQueue
	flagListed
)

const (
	flagRetain = 1 << iota
	flagFormat
	flagCorrelation
	zerosShift = iota // Will.Zeros is stored in the same byte, shifted above these flags
)

const (
	flagNoLocal = 1 << iota
	flagRetainPublished
)

// Append appends the binary form of s.
func (s *Session) Append(b []byte) []byte {
	b = append(b, version, flags(s.Connected, s.Will != nil, s.HasQueue, s.Listed))
	b = appendString(b, s.ClientID)
	b = appendString(b, s.Principal)
	b = binary.AppendUvarint(b, uint64(s.Expiry))
	b = binary.AppendUvarint(b, uint64(s.Deadline))
	b = binary.AppendUvarint(b, uint64(s.WillAt))
	if s.Will != nil {
		b = s.Will.append(b)
		b = binary.AppendUvarint(b, uint64(len(s.Groups)))
		for _, group := range s.Groups {
			b = appendString(b, group)
		}
	}
	b = binary.AppendUvarint(b, uint64(len(s.Subs)))
	for i := range s.Subs {
		b = appendString(b, s.Subs[i].Filter)
		b = s.Subs[i].Append(b)
	}
	b = binary.AppendUvarint(b, uint64(len(s.Sent)))
	for _, seq := range s.Sent {
		b = binary.AppendUvarint(b, seq)
	}
	return b
}

func (w *Will) append(b []byte) []byte {
	b = append(b, w.QoS, flags(w.Retain, w.Format, w.Correlation != nil)|w.Zeros<<zerosShift)
	b = appendString(b, w.Topic)
	b = appendString(b, string(w.Payload))
	b = binary.AppendUvarint(b, uint64(w.Delay))
	b = binary.AppendUvarint(b, uint64(w.Expiry))
	b = appendString(b, w.ContentType)
	b = appendString(b, w.ResponseTopic)
	b = appendString(b, string(w.Correlation))
	b = binary.AppendUvarint(b, uint64(len(w.Users)))
	for _, u := range w.Users {
		b = appendString(appendString(b, u[0]), u[1])
	}
	return b
}

// Append appends the binary form of s, except for the filter, which is stored separately.
func (s *Sub) Append(b []byte) []byte {
	b = append(b, version, s.QoS, flags(s.NoLocal, s.RetainPublished))
	return binary.AppendUvarint(b, uint64(s.ID))
}

// Decode decodes a session record.
func Decode(b []byte) (*Session, error) {
	r := reader{b: b}
	if r.byte() != version {
		return nil, ErrCorrupt
	}
	f := r.byte()
	s := &Session{Connected: f&flagConnected != 0, HasQueue: f&flagQueue != 0, Listed: f&flagListed != 0}
	s.ClientID = r.string()
	s.Principal = r.string()
	s.Expiry = uint32(r.uvarint())
	s.Deadline = int64(r.uvarint())
	s.WillAt = int64(r.uvarint())
	if f&flagWill != 0 {
		s.Will = r.will()
		for n := r.count(); n > 0; n-- {
			s.Groups = append(s.Groups, r.string())
		}
	}
	for n := r.count(); n > 0; n-- {
		filter := r.string()
		sub := r.sub()
		sub.Filter = filter
		s.Subs = append(s.Subs, sub)
	}
	for n := r.count(); n > 0; n-- {
		s.Sent = append(s.Sent, r.uvarint())
	}
	if r.bad || len(r.b) > 0 {
		return nil, ErrCorrupt
	}
	return s, nil
}

// Append appends the binary form of r.
func (r *Replay) Append(b []byte) []byte {
	return appendString(appendString(append(b, version), r.Filter), r.After)
}

// DecodeReplay decodes a replay record.
func DecodeReplay(b []byte) (Replay, error) {
	r := reader{b: b}
	bad := r.byte() != version
	one := Replay{Filter: r.string(), After: r.string()}
	if bad || r.bad || len(r.b) > 0 {
		return Replay{}, ErrCorrupt
	}
	return one, nil
}

// DecodeSub decodes the output of [Sub.Append] for the given filter.
func DecodeSub(filter string, b []byte) (Sub, error) {
	r := reader{b: b}
	s := r.sub()
	s.Filter = filter
	if r.bad || len(r.b) > 0 {
		return s, ErrCorrupt
	}
	return s, nil
}

// reader decodes values from a buffer. The values share no memory with the buffer.
type reader struct {
	b   []byte
	bad bool
}

func (r *reader) will() *Will {
	w := &Will{QoS: r.byte()}
	f := r.byte()
	w.Retain = f&flagRetain != 0
	w.Format = f&flagFormat != 0
	w.Zeros = f >> zerosShift
	w.Topic = r.string()
	w.Payload = []byte(r.string())
	w.Delay = uint32(r.uvarint())
	w.Expiry = uint32(r.uvarint())
	w.ContentType = r.string()
	w.ResponseTopic = r.string()
	if c := r.string(); f&flagCorrelation != 0 {
		w.Correlation = []byte(c)
	}
	for n := r.count(); n > 0; n-- {
		w.Users = append(w.Users, [2]string{r.string(), r.string()})
	}
	if w.QoS > 2 {
		r.bad = true
	}
	return w
}

func (r *reader) sub() Sub {
	if r.byte() != version {
		r.bad = true
	}
	s := Sub{QoS: r.byte()}
	f := r.byte()
	s.NoLocal = f&flagNoLocal != 0
	s.RetainPublished = f&flagRetainPublished != 0
	s.ID = uint32(r.uvarint())
	if s.QoS > 2 {
		r.bad = true
	}
	return s
}

func (r *reader) byte() byte {
	if len(r.b) == 0 {
		r.bad = true
		return 0
	}
	c := r.b[0]
	r.b = r.b[1:]
	return c
}

func (r *reader) uvarint() uint64 {
	n, size := binary.Uvarint(r.b)
	if size <= 0 {
		r.bad = true
		return 0
	}
	r.b = r.b[size:]
	return n
}

// count reads the length that precedes a string or list. If the length exceeds the number of remaining bytes, the
// record is corrupt, so count sets r.bad and returns 0.
func (r *reader) count() uint64 {
	n := r.uvarint()
	if n > uint64(len(r.b)) {
		r.bad = true
		return 0
	}
	return n
}

func (r *reader) string() string {
	n := r.count()
	s := string(r.b[:n])
	r.b = r.b[n:]
	return s
}

func appendString(b []byte, s string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

func flags(bits ...bool) (b byte) {
	for i, on := range bits {
		if on {
			b |= 1 << i
		}
	}
	return b
}
