package frame

import "errors"

// Version is a version of the protocol.
type Version uint8

// Supported protocol versions.
const (
	V10 Version = iota
	V11
	V12
)

// String returns the number of the version, such as "1.2".
func (v Version) String() string {
	switch v {
	case V11:
		return "1.1"
	case V12:
		return "1.2"
	}
	return "1.0"
}

// Frame commands.
const (
	Connect     = "CONNECT"
	Stomp       = "STOMP"
	Connected   = "CONNECTED"
	Send        = "SEND"
	Subscribe   = "SUBSCRIBE"
	Unsubscribe = "UNSUBSCRIBE"
	Ack         = "ACK"
	Nack        = "NACK"
	Begin       = "BEGIN"
	Commit      = "COMMIT"
	Abort       = "ABORT"
	Disconnect  = "DISCONNECT"
	Message     = "MESSAGE"
	Receipt     = "RECEIPT"
	Error       = "ERROR"
)

// ContentLength is the header that gives the body size in bytes.
const ContentLength = "content-length"

// Read wraps these errors when it rejects a frame. After either one, no further frames can be read from the stream.
var (
	ErrMalformed = errors.New("malformed frame")
	ErrTooLarge  = errors.New("frame too large")
)

// Header is one header of a frame, unescaped.
type Header struct {
	Name  string
	Value string
	Bytes []byte // same content as Value, aliasing the Reader's buffer
}

// Frame is a decoded frame. Its slices (Headers, Header.Bytes and Body) are valid only until the next Read.
//
// Its strings stay valid after the next Read. To save allocations, the header names and values may all be substrings of
// one string of up to 1 KiB. Keeping a single name or value then keeps that whole string in memory.
type Frame struct {
	Command string
	Headers []Header
	Body    []byte
}

// Lookup returns the value of the first header with the given name and reports whether it exists.
func (f *Frame) Lookup(name string) (string, bool) {
	for i := range f.Headers {
		if f.Headers[i].Name == name {
			return f.Headers[i].Value, true
		}
	}
	return "", false
}

// Repeats reports whether an earlier header has the same name as the header at index i. Only the first
// occurrence of a header applies (STOMP 1.2, "Repeated Header Entries").
func (f *Frame) Repeats(i int) bool {
	name := f.Headers[i].Name
	for j := range i {
		if f.Headers[j].Name == name {
			return true
		}
	}
	return false
}

// Get returns the value of the named header, or "" if the header is missing.
func (f *Frame) Get(name string) string {
	v, _ := f.Lookup(name)
	return v
}

// command converts b to a string, without allocating for known commands.
func command(b []byte) string {
	switch string(b) {
	case Send:
		return Send
	case Ack:
		return Ack
	case Message:
		return Message
	case Receipt:
		return Receipt
	case Nack:
		return Nack
	case Begin:
		return Begin
	case Commit:
		return Commit
	case Abort:
		return Abort
	case Subscribe:
		return Subscribe
	case Unsubscribe:
		return Unsubscribe
	case Connect:
		return Connect
	case Stomp:
		return Stomp
	case Connected:
		return Connected
	case Disconnect:
		return Disconnect
	case Error:
		return Error
	}
	return string(b)
}

// escaped reports whether a frame with this command uses backslash escapes in its headers in STOMP version v.
func escaped(v Version, command string) bool {
	return v != V10 && command != Connect && command != Stomp && command != Connected
}
