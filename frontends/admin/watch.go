package admin

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/tap"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/printable"
)

// Limits of topic watchers.
const (
	maxWatchers     = 32
	maxUserWatchers = 8
	// lastLineWait is how long a stream that must end waits for a client that is not reading.
	lastLineWait = 100 * time.Millisecond
)

// streaming wraps a handler whose response has no end, whether this node serves or relays it. The response has no time
// limit. It is cut off when the listener closes or the user loses access, even if the client is not reading.
func streaming(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c := callerOf(r)
		ctx, cancel := context.WithCancelCause(r.Context())
		defer cancel(nil)
		defer context.AfterFunc(c.source.serving, func() { cancel(core.ErrDraining) })()
		if c.login != nil {
			defer context.AfterFunc(c.login.active, func() { cancel(errRevoked) })()
		}
		w.Header().Set("Connection", "close") // the deadline below must not affect a later request
		_ = c.source.conn.SetWriteDeadline(time.Time{})
		defer context.AfterFunc(ctx, func() { expireWrites(r) })()
		h.ServeHTTP(w, r.WithContext(ctx))
	})
}

func setStreamHeaders(w http.ResponseWriter) {
	setContentHeaders(w, adminapi.LinesContentType)
	w.Header().Set("X-Accel-Buffering", "no") // keeps nginx from holding the lines back
}

// expireWrites makes the writes of r's response fail unless they finish soon.
func expireWrites(r *http.Request) {
	_ = callerOf(r).source.conn.SetWriteDeadline(time.Now().Add(lastLineWait)) // fails only if the connection is closed
}

// watchTopics streams the messages that are published to the matching topics, as one WatchEvent per line.
func (s *Server) watchTopics(w http.ResponseWriter, r *http.Request) {
	a := s.acquire()
	if a == nil {
		s.relay(w, r)
		return
	}
	defer a.release()
	c := callerOf(r)
	filter := r.URL.Query().Get("filter")
	retained, err := queryFlag(r, "retained")
	if err == nil {
		err = checkWatchFilter(filter)
	}
	if err == nil && !s.watchers.add(c.principal.Name, 1) {
		err = fmt.Errorf("%w: at most %d topic watchers per user and %d in all can run; stop one first",
			core.ErrQuota, maxUserWatchers, maxWatchers)
	}
	if err != nil {
		s.respond(w, r, 0, nil, err)
		return
	}
	defer s.watchers.add(c.principal.Name, -1)
	t, err := a.engine.Tap(filter, c.source.conn.Account())
	if err != nil {
		s.respond(w, r, 0, nil, err)
		return
	}
	defer t.Close()
	ctx, cancel := context.WithCancelCause(r.Context())
	var stopper sync.WaitGroup
	defer crash.Wait(&stopper)
	defer cancel(nil)
	stopper.Go(func() {
		select {
		case <-t.Draining():
			cancel(core.ErrDraining)
			expireWrites(r)
		case <-ctx.Done():
		}
	})
	out := watcher{backend: a, w: w, r: r.WithContext(ctx)}
	setStreamHeaders(w)
	if hint := match.TopicHint(filter); hint != "" {
		_ = out.send(adminapi.WatchEvent{Warning: hint}) // after an error, the flush fails too
	}
	if err = out.flush(); err == nil && retained {
		err = out.sendRetained(filter)
	}
	for heartbeat := time.Tick(adminapi.WatchHeartbeat); err == nil; {
		select {
		case <-t.Ready():
			err = out.sendNew(t)
		case <-heartbeat:
			err = out.send(adminapi.WatchEvent{})
		case <-ctx.Done():
		}
		if err == nil {
			err = out.flush()
		}
	}
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	_, e := mapError(err)
	if _, writeErr := w.Write(jsonLine(adminapi.WatchEvent{Error: &e})); writeErr == nil {
		s.logFailure(r, err) // not if the client has left
	}
}

// checkWatchFilter is like checkFilter, and also refuses MQTT's name of a queue, to which nothing is ever published.
func checkWatchFilter(filter string) error {
	if queue, _ := (match.Name{Text: filter}).Intended(); strings.HasPrefix(filter, "$queue/") {
		name := printable.Truncate(strings.ReplaceAll(queue.Text, "*", "NAME"), 300, "")
		return fmt.Errorf("%w: %.300q is a queue; to follow its messages, run %s",
			core.ErrInvalidTopic, filter, printable.Hint("broker", "queue", "trace", "--", name))
	}
	return checkFilter(filter)
}

// watcher writes the response of a topic watch.
type watcher struct {
	backend *backend
	w       http.ResponseWriter
	r       *http.Request
}

func (o watcher) send(e adminapi.WatchEvent) error {
	if err := o.r.Context().Err(); err != nil {
		return err
	}
	charged := newChargedWriter(o.w, o.r)
	defer charged.close()
	return newJSONResponse(e).write(charged)
}

func (o watcher) flush() error {
	if err := o.r.Context().Err(); err != nil {
		return err
	}
	return http.NewResponseController(o.w).Flush()
}

// sendRetained sends the retained messages. It reads them in pages, so that a slow client keeps no read open.
func (o watcher) sendRetained(filter string) (err error) {
	for page, more := (adminapi.RetainedList{}), true; more && err == nil; more = page.Next != "" {
		memory := newChargedWriter(o.w, o.r)
		if page, err = o.backend.retainedPage(o.r.Context(), memory, filter, page.Next, maxRetained); err == nil {
			err = o.backend.client.ConfirmPrimary()
		}
		for i := 0; i < len(page.Retained) && err == nil; i++ {
			err = o.send(adminapi.WatchEvent{Message: &page.Retained[i].Message, Retained: true})
		}
		memory.close()
	}
	if err != nil {
		return err
	}
	return o.flush()
}

// sendNew sends what the tap has collected.
func (o watcher) sendNew(t *tap.Tap) error {
	taken, missed, err := t.Take(o.r.Context())
	if err == nil {
		err = o.backend.client.ConfirmPrimary()
	}
	for i := 0; i < len(taken) && err == nil; i++ {
		var m core.Stored
		if err = message.Decode(taken[i].Record, &m); err == nil {
			err = o.send(adminapi.WatchEvent{
				Message: new(displayedMessage(&m, core.MessageState{})),
				Routing: o.backend.displayedRouting(&taken[i].Routing),
			})
		}
	}
	if err == nil && missed > 0 {
		err = o.send(adminapi.WatchEvent{Missed: missed})
	}
	return err
}

func (a *backend) displayedRouting(r *tap.Routing) *adminapi.Routing {
	out := &adminapi.Routing{Reached: r.Reached, Omitted: r.Omitted}
	for _, o := range r.Outcomes {
		out.Outcomes = append(out.Outcomes, adminapi.SubscriptionOutcome{
			Result: string(o.Result), Queue: o.Queue, Client: o.Client, Filter: o.Filter, MessageID: o.MessageID,
			Reason: o.Reason, Selector: o.Selector, Label: a.queueLabel(o.Queue),
		})
	}
	return out
}

// addRouting completes the results of a publish from a tap that was opened before it. It leaves out what the tap has missed,
// because the publish has succeeded in any case.
func (a *backend) addRouting(ctx context.Context, t *tap.Tap, results []adminapi.TopicPublished) {
	taken, _, _ := t.Take(ctx)
	byID := make(map[string]*tap.Routing)
	for i := range taken {
		var m core.Stored
		if message.Decode(taken[i].Record, &m) == nil {
			byID[m.ID.String()] = &taken[i].Routing
		}
	}
	for i := range results {
		if r := byID[results[i].ID]; r != nil {
			results[i].Routing = a.displayedRouting(r)
		}
	}
}
