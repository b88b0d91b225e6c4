package activity

import (
	"cmp"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"sync/atomic"
	"time"
)

// ErrClientLeft is the cause of a disconnect that the client announced.
var ErrClientLeft = errors.New("the client disconnected normally")

// Source reports the events of one connection. It is safe for concurrent use, and a nil *Source reports nothing.
type Source struct {
	hub      *Hub
	protocol string
	remote   net.Addr
	client   atomic.Pointer[identity] // nil until the client names itself
	cause    atomic.Pointer[string]
	ended    atomic.Bool
}

type identity struct {
	connection     uint64 // 0 while the names are only claimed
	user, clientID string
}

// Claim sets the names under which the client tries to log in. The user name selects traces but is not shown otherwise,
// because clients send secrets in its place by mistake.
func (s *Source) Claim(user, clientID string) {
	if s != nil {
		s.client.Store(&identity{user: clip(user), clientID: clip(clientID)})
	}
}

// Fork returns a source for the same socket without a login, for a request that has its own credentials.
func (s *Source) Fork() *Source {
	if s == nil {
		return nil
	}
	return s.hub.NewSource(s.protocol, s.remote)
}

// LoggedIn reports a login. The node calls it when the frontend registers the connection.
func (s *Source) LoggedIn(connection uint64, user, clientID, detail string) {
	if s != nil {
		s.client.Store(&identity{connection, clip(user), clip(clientID)})
		s.cause.Store(nil)
		s.Report(Event{Kind: Login, Detail: detail})
	}
}

// Traced reports whether a trace selects this client. It costs one atomic load while the node has no trace. Call it before
// building the event for a message.
func (s *Source) Traced() bool { return s != nil && s.hub.traces.Load() != nil && s.selected() }

func (s *Source) selected() bool {
	client := s.client.Load()
	return slices.ContainsFunc(s.hub.open(), func(t *Trace) bool { return t.filter.selects(client) })
}

// Observed reports whether a refusal would be traced or logged.
func (s *Source) Observed() bool { return s != nil && (s.Traced() || s.hub.logs(Refused)) }

// Report passes on an event. It keeps none of the event's strings.
func (s *Source) Report(e Event) {
	logged := s != nil && s.hub.logs(e.Kind)
	if !logged && !s.Traced() {
		return
	}
	e.At = time.Now().UTC()
	e.Protocol = cmp.Or(e.Protocol, s.protocol)
	e.Remote = s.remote.String()
	e.Queue = clip(e.Queue)
	e.Topic = clip(e.Topic)
	e.Detail = clip(e.Detail)
	e.Reason = clip(WithoutRejection(e.Reason))
	client := s.client.Load()
	if client != nil {
		e.Connection = client.connection
		e.ClientID = client.clientID
		if client.connection != 0 {
			e.User = client.user
		}
	}
	for _, t := range s.hub.open() {
		if t.filter.selects(client) {
			t.add(e)
		}
	}
	if logged {
		s.hub.logEvent(&e)
	}
}

// Refuse reports a refused request.
func (s *Source) Refuse(reason error) {
	if s.Observed() {
		s.Report(Event{Kind: Refused, Reason: reason.Error()})
	}
}

// SetCause records why the connection is ending. The first cause that is not nil counts.
func (s *Source) SetCause(err error) {
	if err == nil || !s.Observed() {
		return
	}
	text := clip(WithoutRejection(err.Error()))
	switch {
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		text = "the client closed the socket"
	case errors.Is(err, os.ErrDeadlineExceeded):
		text = "the client sent nothing in time"
	}
	s.cause.CompareAndSwap(nil, &text)
}

// End reports the disconnect. Only the first call has an effect.
func (s *Source) End() {
	if s == nil || s.ended.Swap(true) {
		return
	}
	e := Event{Kind: Disconnect, Reason: "the connection was closed"}
	if cause := s.cause.Load(); cause != nil {
		e.Reason = *cause
	}
	s.Report(e)
}
