package peers

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode"

	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/core/change"
)

// Request errors, in addition to those of package change.
var (
	ErrNoNode    = errors.New("node is not responding")
	ErrBusy      = errors.New("node has too many concurrent requests of this type")
	ErrGone      = errors.New("checkpoint no longer exists")
	ErrNoRoom    = errors.New("this node's disk has too little free space")
	ErrMalformed = errors.New("response is malformed")

	errRequest  = errors.New("request is malformed")
	errField    = errors.New("invalid value")
	errInternal = errors.New("internal error on the node")
)

// Request operations.
const (
	opStatus     = "status"
	opHandover   = "handover"
	opDigest     = "digest"
	opHistory    = "history"
	opRemove     = "remove"
	opCheckpoint = "checkpoint"
	opFiles      = "files"   // list a checkpoint's file names and sizes
	opChunk      = "chunk"   // read part of a checkpoint file
	opSum        = "sum"     // get the SHA-256 of a checkpoint file
	opRelease    = "release" // delete a checkpoint
)

// Limits on requests and responses. Every response must fit in one NATS message; see maxPayloadBytes.
const (
	maxRequestBytes  = 4 << 10
	maxResponseBytes = 768 << 10
	maxErrorBytes    = 1 << 10
	maxWait          = 30 * time.Minute // longest request timeout
)

// request is the wire format of all requests. Unknown fields are ignored for forward compatibility.
type request struct {
	Op         string `json:"op"`
	WaitMS     int64  `json:"wait_ms,omitempty"` // the caller's timeout
	To         string `json:"to,omitempty"`
	At         uint64 `json:"at,omitempty"`
	CatchUpMS  int64  `json:"catch_up_ms,omitempty"`
	Checkpoint string `json:"checkpoint,omitempty"`
	From       int    `json:"from,omitempty"`
	File       string `json:"file,omitempty"`
	Offset     int64  `json:"offset,omitempty"`
	Bytes      int    `json:"bytes,omitempty"`

	Removal RosterEntry `json:"removal,omitzero"`
}

func decodeRequest(b []byte) (*request, error) {
	if len(b) > maxRequestBytes {
		return nil, fmt.Errorf("%w: too large (%d bytes)", errRequest, len(b))
	}
	r := &request{}
	if err := json.Unmarshal(b, r); err != nil {
		return nil, fmt.Errorf("%w: %w", errRequest, err)
	}
	return r, nil
}

// wait returns the request's timeout.
func (r *request) wait() time.Duration { return cmp.Or(milliseconds(r.WaitMS), defaultWait) }

func milliseconds(n int64) time.Duration {
	return time.Duration(min(max(n, 0), maxWait.Milliseconds())) * time.Millisecond
}

// position is the wire format of a change.LogPosition.
type position struct {
	Generation uint32 `json:"generation"`
	Epoch      uint32 `json:"epoch"`
	Seq        uint64 `json:"seq"`
	Hash       string `json:"hash"`
	TimeMS     int64  `json:"time_ms"`
}

func newPosition(at change.LogPosition) position {
	return position{at.Generation, at.Epoch, at.Seq, hex.EncodeToString(at.Hash[:]), at.Time}
}

func (p *position) decode() (change.LogPosition, error) {
	at := change.LogPosition{Generation: p.Generation, Epoch: p.Epoch, Seq: p.Seq, Time: p.TimeMS}
	if !isHash(p.Hash, 2*len(at.Hash)) || p.TimeMS < 0 {
		return change.LogPosition{}, fmt.Errorf("decode log position: %w", ErrMalformed)
	}
	b, err := hex.DecodeString(p.Hash)
	copy(at.Hash[:], b)
	return at, err
}

// headerError is the response header that reports an error. Its value has the form "KIND MESSAGE".
const headerError = "Lease-Error"

// errorKind maps a sentinel error to its name on the wire.
type errorKind struct {
	name string
	err  error
}

// errorKinds lists the sentinel errors that survive being sent to a peer: the peer can still recognize them with
// errors.Is. If an error wraps several of them, the peer sees only the one that comes first in this list.
var errorKinds = []errorKind{
	{"busy", ErrBusy},
	{"gone", ErrGone},
	{"request", errRequest},
	{"unsupported", errors.ErrUnsupported},
	{"invalid-argument", change.ErrInvalidArgument},
	{"disk-full", change.ErrDiskFull},
	{"corrupt", change.ErrCorrupt},
	{"stopped", change.ErrStopped},
	{"not-primary", change.ErrNotPrimary},
	{"timeout", context.DeadlineExceeded},
	{"internal", errInternal},
}

// encodeError formats err for the Lease-Error response header.
func encodeError(err error) string {
	kind := "internal"
	for _, k := range errorKinds {
		if errors.Is(err, k.err) {
			kind = k.name
			break
		}
	}
	return kind + " " + printable(err.Error(), maxErrorBytes)
}

// printable makes s acceptable to isText, by replacing unprintable characters with spaces and truncating the result.
func printable(s string, limit int) string {
	s = strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, strings.ToValidUTF8(s, "?"))
	if len(s) > limit {
		s = strings.ToValidUTF8(s[:limit], "")
	}
	return s
}

// remoteError is an error returned by another node.
type remoteError struct {
	text string
	kind error
}

func (e *remoteError) Error() string { return e.text }
func (e *remoteError) Unwrap() error { return e.kind }

// decodeResponse returns a response's payload or the error that it carries.
func decodeResponse(m *nats.Msg) ([]byte, error) {
	if m.Header.Get("Status") == "503" && len(m.Data) == 0 {
		return nil, ErrNoNode
	}
	if len(m.Data) > maxResponseBytes {
		return nil, fmt.Errorf("%w: too large (%d bytes)", ErrMalformed, len(m.Data))
	}
	header := m.Header.Get(headerError)
	if header == "" {
		return m.Data, nil
	}
	name, text, _ := strings.Cut(header, " ")
	kind := errInternal
	for _, k := range errorKinds {
		if k.name == name {
			kind = k.err
		}
	}
	if !isText(text, maxErrorBytes) {
		return nil, fmt.Errorf("%w: invalid error message", ErrMalformed)
	}
	return nil, &remoteError{text: text, kind: kind}
}
