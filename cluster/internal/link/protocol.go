package link

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
)

// Op identifies an operation. Its values are defined by the caller.
type Op uint8

// Endpoint identifies one term of a shard's primary.
type Endpoint struct {
	Shard             int
	Generation, Epoch uint32
}

// olderThan reports whether e is an earlier term than other, which must belong to the same shard.
func (e Endpoint) olderThan(other Endpoint) bool {
	return cmp.Or(cmp.Compare(e.Generation, other.Generation), cmp.Compare(e.Epoch, other.Epoch)) < 0
}

// Errors of calls. Test for them with errors.Is.
var (
	// ErrClosed means that the link has ended. The call was not written.
	ErrClosed = errors.New("link is closed")
	// ErrNoCredit means that too many calls or bytes are in flight. The call was not written.
	ErrNoCredit = errors.New("link has no credit")
	// ErrUnknown means that the link ended before the response arrived. The call may have been handled.
	ErrUnknown = errors.New("link ended before the response arrived")
)

// Size limits. The package comment explains how they work together.
const (
	maxFrameBytes         = 256 << 10 // including the header
	minWindowBytes        = 64 << 10  // bytes that may be sent but not yet consumed, on a new or slow link
	maxWindowBytes        = 1 << 20
	reportBytes           = minWindowBytes / 4
	creditBytes           = 8 << 20
	reserveBytes          = 1 << 20 // see DialOptions.UsesReserve
	maxPendingCalls       = 4096
	defaultMaxUnsentBytes = 64 << 20
	maxValueBytes         = 1 << 30
)

const (
	idlePingInterval = 500 * time.Millisecond
	busyPingInterval = 100 * time.Millisecond
	stallThreshold   = 250 * time.Millisecond
	pingTimeout      = 2 * time.Second
	silenceTimeout   = 3 * time.Second // must exceed pingTimeout
	handshakeTimeout = 5 * time.Second
	goodbyeTimeout   = 250 * time.Millisecond
)

// version is the version of the link protocol, including the calls that package router makes over it. Shards with
// different versions refuse each other's links, so raise it only for a change that an added field cannot express.
const version = "v2"

// The handshake is a NATS request on helloSubject. Frames use the subjects "<hello.subject>.<direction>.<content>".
// Package linktest recognizes data frames by the last token.
const (
	helloSubject    = "link." + version + ".hello"
	anyHelloSubject = "link.*.hello" // lets the server tell a shard with another version why it is refused

	requestDirection  = ".request"
	responseDirection = ".response"
	dataContent       = ".data"
	controlContent    = ".control"
	anyContent        = ".*"
)

// hello is the handshake request, encoded as JSON.
type hello struct {
	From      Endpoint
	Shard     int    // the shard that the dialing side expects to reach
	ID        uint64 // random
	KeepAlive bool   `json:",omitempty"` // the dialing side understands keep-alive frames
}

// subject returns the prefix of the link's subjects.
func (h hello) subject() string {
	return fmt.Sprintf("link.%d.%d.%d.%x", h.From.Shard, h.From.Generation, h.From.Epoch, h.ID)
}

// welcome is the handshake response, encoded as JSON.
type welcome struct {
	Self  Endpoint
	Error string // why the link was refused; empty if it was accepted
}

// connect opens a NATS client connection that never reconnects. It calls closed once the connection has closed.
func connect(provider nats.InProcessConnProvider, closed func(error)) (*nats.Conn, error) {
	return nats.Connect("", nats.InProcessServer(provider), nats.Timeout(handshakeTimeout),
		nats.NoReconnect(), nats.ReconnectBufSize(-1),
		// Publish writes directly to the connection, because frames are already batches. Pings detect a blocked write.
		nats.WriteBufferSize(1), nats.FlusherTimeout(0),
		// The default handler prints to standard error. Every error that matters causes a gap or closes the connection.
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}),
		nats.ClosedHandler(func(nc *nats.Conn) {
			closed(fmt.Errorf("connection closed: %w", cmp.Or(nc.LastError(), nats.ErrConnectionClosed)))
		}))
}

// frame is the content of one NATS message. A data frame has a payload, which is the next part of the stream. A control
// frame has no payload. A goodbye frame ends the link, and its payload is the reason.
//
// The header consists of its own length (one byte), flags (one byte) and the three numbers (eight bytes each, big
// endian). Later versions may add flags and append fields, which this version ignores.
type frame struct {
	goodbye   bool
	keepAlive bool // the frame is unconfirmed, and only ping is set
	// Data frames sent so far, including this frame; lets a ping reveal the loss of the last data frame.
	number   uint64
	consumed uint64 // bytes of the opposite stream that the sender has decoded
	ping     uint64 // the latest ping that the dialing side has sent or the server has received
	payload  []byte
}

const (
	frameHeaderBytes = 26
	goodbyeFlag      = 1
	keepAliveFlag    = 2
	maxReasonBytes   = 1024
)

// appendTo appends the encoded frame to b.
func (f frame) appendTo(b []byte) []byte {
	var flags byte
	if f.goodbye {
		flags = goodbyeFlag
	}
	if f.keepAlive {
		flags |= keepAliveFlag
	}
	b = append(b, frameHeaderBytes, flags)
	b = binary.BigEndian.AppendUint64(b, f.number)
	b = binary.BigEndian.AppendUint64(b, f.consumed)
	b = binary.BigEndian.AppendUint64(b, f.ping)
	return append(b, f.payload...)
}

// parseFrame decodes a frame. The payload refers to b.
func parseFrame(b []byte) (frame, error) {
	if len(b) < frameHeaderBytes || len(b) > maxFrameBytes || b[0] < frameHeaderBytes || int(b[0]) > len(b) {
		return frame{}, fmt.Errorf("malformed frame of %d bytes", len(b))
	}
	return frame{
		goodbye:   b[1]&goodbyeFlag != 0,
		keepAlive: b[1]&keepAliveFlag != 0,
		number:    binary.BigEndian.Uint64(b[2:]),
		consumed:  binary.BigEndian.Uint64(b[10:]),
		ping:      binary.BigEndian.Uint64(b[18:]),
		payload:   b[b[0]:],
	}, nil
}
