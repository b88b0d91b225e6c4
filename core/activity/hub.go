package activity

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/internal/loglimit"
	"github.com/leasemq/broker/internal/wait"
)

const (
	maxBuffered = 1024 // events that a trace holds for its reader
	maxLogged   = 1000 // events that are logged per loglimit.DefaultInterval
)

// Hub holds the open traces of a node.
type Hub struct {
	// ShowRefusals raises refusals and failed logins to the info level. Set it before the first call of NewSource.
	ShowRefusals bool

	log      *slog.Logger
	logLimit loglimit.Limiter

	mu     sync.Mutex               // serializes changes to traces
	traces atomic.Pointer[[]*Trace] // nil if there are none
}

// NewHub returns a hub that logs connections and refusals while log has the debug level.
func NewHub(log *slog.Logger) *Hub {
	return &Hub{log: log, logLimit: loglimit.Limiter{Burst: maxLogged}}
}

// NewSource returns the source for a new connection.
func (h *Hub) NewSource(protocol string, remote net.Addr) *Source {
	return &Source{hub: h, protocol: protocol, remote: remote}
}

func (h *Hub) level(k Kind) slog.Level {
	if h.ShowRefusals && (k == Refused || k == LoginFailed) {
		return slog.LevelInfo
	}
	return slog.LevelDebug
}

func (h *Hub) logs(k Kind) bool {
	return k.logMessage() != "" && h.log.Enabled(context.Background(), h.level(k))
}

func (h *Hub) logEvent(e *Event) {
	if !h.logLimit.Allow() {
		return
	}
	attrs := []any{"protocol", e.Protocol, "remote", e.Remote}
	if e.Connection != 0 {
		attrs = append(attrs, "connection", e.Connection)
	}
	for _, field := range [][2]string{
		{"user", e.User},
		{"client_id", e.ClientID},
		{"queue", e.Queue},
		{"topic", e.Topic},
		{"detail", e.Detail},
		{"reason", e.Reason},
	} {
		if field[1] != "" {
			attrs = append(attrs, field[0], field[1])
		}
	}
	h.log.Log(context.Background(), h.level(e.Kind), e.Kind.logMessage(), append(attrs, h.logLimit.TakeSuppressed())...)
}

// open returns the open traces. The caller must not modify the slice.
func (h *Hub) open() []*Trace {
	if traces := h.traces.Load(); traces != nil {
		return *traces
	}
	return nil
}

// Filter selects the clients that match all of its non-zero fields. With Queue, it selects that queue instead.
type Filter struct {
	Connection     uint64
	User, ClientID string
	Queue          string
}

func (f Filter) selects(c *identity) bool {
	return c != nil && f.Queue == "" && cmp.Or(f.Connection, c.connection) == c.connection &&
		cmp.Or(f.User, c.user) == c.user && cmp.Or(f.ClientID, c.clientID) == c.clientID
}

// Active reports whether any trace is open. The hub may be nil.
func (h *Hub) Active() bool { return h != nil && h.traces.Load() != nil }

// TracesQueue reports whether a trace follows the named queue. The hub may be nil.
func (h *Hub) TracesQueue(name string) bool {
	return h.Active() && h.follows(name)
}

func (h *Hub) follows(queue string) bool {
	return slices.ContainsFunc(h.open(), func(t *Trace) bool { return t.follows(queue) })
}

// Admit is like TracesQueue for one event. If no trace of the queue has room for it, Admit counts it as missed and
// returns false, so that a reader that has stopped costs almost nothing.
func (h *Hub) Admit(queue string) bool { return h.Active() && h.admit(queue) }

func (h *Hub) admit(queue string) bool {
	traces := h.open()
	if slices.ContainsFunc(traces, func(t *Trace) bool { return t.follows(queue) && !t.full.Load() }) {
		return true
	}
	for _, t := range traces {
		if t.follows(queue) {
			t.missed.Add(1)
			wait.Signal(t.ready)
		}
	}
	return false
}

// ReportQueue passes an event to the traces of its queue, and sets its time. Call it only after Admit has returned true.
func (h *Hub) ReportQueue(e Event) {
	e.At = time.Now().UTC()
	for _, t := range h.open() {
		if t.follows(e.Queue) {
			t.add(e)
		}
	}
}

// Trace starts to follow the queue, or the current and future connections, that f selects. The caller must limit the
// number of traces, and close each one.
func (h *Hub) Trace(f Filter) *Trace {
	f.User = clip(f.User)
	f.ClientID = clip(f.ClientID)
	t := &Trace{hub: h, filter: f, ready: make(chan struct{}, 1)}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.traces.Store(new(append(slices.Clone(h.open()), t)))
	return t
}

// Trace buffers events for one reader.
type Trace struct {
	hub    *Hub
	filter Filter
	ready  chan struct{}

	mu     sync.Mutex
	events []Event
	full   atomic.Bool // events has maxBuffered elements
	missed atomic.Int64
}

func (t *Trace) follows(queue string) bool { return queue != "" && t.filter.Queue == queue }

func (t *Trace) add(e Event) {
	e.User = cmp.Or(e.User, t.filter.User)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.full.Load() {
		t.missed.Add(1)
		return
	}
	t.events = append(t.events, e)
	t.full.Store(len(t.events) == maxBuffered)
	wait.Signal(t.ready)
}

// Ready returns a channel that receives a value when Take may have something new.
func (t *Trace) Ready() <-chan struct{} { return t.ready }

// Take empties the buffer. It also returns the number of later events that did not fit.
func (t *Trace) Take() (events []Event, missed int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	events = t.events
	t.events = nil
	t.full.Store(false)
	return events, t.missed.Swap(0)
}

// Close ends the trace.
func (t *Trace) Close() {
	h := t.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	if rest := slices.DeleteFunc(slices.Clone(h.open()), func(o *Trace) bool { return o == t }); len(rest) > 0 {
		h.traces.Store(&rest)
	} else {
		h.traces.Store(nil)
	}
}
