package admin

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json/v2"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"sync"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
)

const (
	maxTraces       = 8
	maxUserTraces   = 4
	traceRetryPause = 500 * time.Millisecond // between attempts to reach another shard
	maxTracedIDs    = 10_000                 // see messageIDs; about 1 MiB per trace
)

func parseTraceQuery(q url.Values) (f activity.Filter, duration time.Duration, err error) {
	f.User = q.Get("user")
	f.ClientID = q.Get("client_id")
	if q.Has("connection") {
		if f.Connection, err = strconv.ParseUint(q.Get("connection"), 10, 64); err != nil || f.Connection == 0 {
			return f, 0, fmt.Errorf("%w: %.100q is not a connection ID", errBadRequest, q.Get("connection"))
		}
	}
	emptyUser := q.Has("user") && f.User == ""
	emptyClientID := q.Has("client_id") && f.ClientID == ""
	selectsClients := f != activity.Filter{}
	f.Queue = q.Get("queue")
	selectsBothOrNeither := selectsClients == (f.Queue != "")
	if selectsBothOrNeither || emptyUser || emptyClientID {
		return f, 0, fmt.Errorf("%w: select either a queue, or clients with a non-empty user, client_id or connection",
			errBadRequest)
	}
	duration, err = configs.ParseDuration(cmp.Or(q.Get("duration"), adminapi.DefaultTraceDuration.String()))
	if err != nil || duration <= 0 || duration > adminapi.MaxTraceDuration {
		return f, 0, fmt.Errorf("%w: the duration must be positive and at most 1h, such as 30s", errBadRequest)
	}
	return f, duration, nil
}

// traceConnections streams the events of the selected clients or queue on all shards, as one TraceLine per line.
func (s *Server) traceConnections(w http.ResponseWriter, r *http.Request) {
	a := s.acquire()
	if a == nil {
		s.relay(w, r)
		return
	}
	t := &traceStream{
		backend:  a,
		shard:    a.ownShard(),
		w:        w,
		remote:   make(chan adminapi.TraceLine),
		followed: map[int]bool{},
		ids:      messageIDs{},
	}
	filter, duration, err := parseTraceQuery(r.URL.Query())
	if err == nil && filter.Queue != "" && !isRepeated(r) {
		t.notice, err = checkTracedQueue(r.Context(), a.client, filter.Queue)
	}
	a.release() // a running trace does not use the engine, and must not delay a handover
	user := callerOf(r).principal.Name
	if err == nil && filter.Connection != 0 && !isRepeated(r) {
		err = s.conns.checkExists(a, r, filter.Connection)
	}
	if err == nil && !s.traces.add(user, 1) {
		err = fmt.Errorf("%w: at most %d traces per user and %d in all can run; stop one first",
			core.ErrQuota, maxUserTraces, maxTraces)
	}
	if err != nil {
		s.respond(w, r, 0, nil, err)
		return
	}
	defer s.traces.add(user, -1)
	auditResource(r, r.URL.Query().Encode())
	t.local = s.options.Activity.Trace(filter)
	t.oneConnection = filter.Connection != 0
	defer t.local.Close()
	ctx, cancel := context.WithCancel(r.Context())
	defer crash.Wait(&t.followers)
	defer cancel()
	t.r = r.WithContext(ctx)
	// In case the client stops reading.
	defer time.AfterFunc(duration+adminapi.WatchHeartbeat, func() { expireWrites(r) }).Stop()
	last := adminapi.TraceLine{Done: true}
	if err = t.run(duration); err != nil {
		_, e := mapError(err)
		last = adminapi.TraceLine{Error: &e}
	}
	if _, writeErr := w.Write(jsonLine(last)); writeErr == nil {
		s.logFailure(r, err) // not if the client has left
	}
}

// checkTracedQueue fails if a queue does not exist. It returns a notice if messages can bypass the queue.
func checkTracedQueue(ctx context.Context, c *core.Client, name string) (string, error) {
	q, err := c.Queue(ctx, name)
	if err != nil {
		return "", withHint(fmt.Errorf("%w: %.200q", err, name), match.QueueHint(name))
	}
	const format = "messages that are sent to this queue go to the %s %q instead, and do not appear here"
	switch rules := q.Config.Forwarding; {
	case c.ReservedQueue(name):
		return "messages that are not stored for a subscriber, as with MQTT QoS 0, appear only in a trace of its connection", nil
	case rules.PublishTopic != "":
		return fmt.Sprintf(format, "topic", rules.PublishTopic), nil
	case rules.ForwardTo != "":
		return fmt.Sprintf(format, "queue", rules.ForwardTo), nil
	}
	return "", nil
}

// messageIDs holds the IDs of a traced queue's delivered messages, by sequence number. The core reports a settlement
// without the ID, because it would have to read the message again.
type messageIDs map[uint64]string

// complete remembers the ID in a delivery, and adds it to the message's later events.
func (ids messageIDs) complete(e *activity.Event) {
	e.MessageID = cmp.Or(e.MessageID, ids[e.Sequence])
	switch e.Kind {
	case activity.Delivered:
		if len(ids) == maxTracedIDs {
			clear(ids)
		}
		ids[e.Sequence] = e.MessageID
	case activity.Returned: // a late acknowledgement can still delete the message
	default:
		delete(ids, e.Sequence)
	}
}

// traceStream merges the events of this shard and of the others into one response.
type traceStream struct {
	backend *backend // not acquired, so its engine must not be used
	shard   *int
	w       http.ResponseWriter
	r       *http.Request

	local         *activity.Trace
	ids           messageIDs
	notice        string // the first line, if set
	oneConnection bool   // the first disconnect ends the trace
	done          bool

	remote    chan adminapi.TraceLine
	followed  map[int]bool // by shard
	followers sync.WaitGroup
}

func (t *traceStream) run(duration time.Duration) (err error) {
	end := time.After(duration)
	heartbeat := time.Tick(adminapi.WatchHeartbeat)
	t.followNewShards() // first, so that the response means that every reachable shard is tracing
	setStreamHeaders(t.w)
	t.w.WriteHeader(http.StatusOK)
	if t.notice != "" {
		err = t.send(adminapi.TraceLine{Notice: t.notice})
	}
	for err == nil && !t.done {
		if err := http.NewResponseController(t.w).Flush(); err != nil {
			return err
		}
		select {
		case <-t.local.Ready():
			err = t.sendLocal()
		case line := <-t.remote:
			err = t.send(line)
		case <-heartbeat:
			t.followNewShards()
			err = t.send(adminapi.TraceLine{})
		case <-end:
			return t.sendLocal()
		case <-t.backend.idle:
			return cmp.Or(t.sendLocal(), core.ErrDraining)
		case <-t.r.Context().Done():
			return context.Cause(t.r.Context())
		}
	}
	return err
}

func (t *traceStream) sendLocal() error {
	events, missed := t.local.Take()
	for i := range events {
		t.ids.complete(&events[i])
		if err := t.send(adminapi.TraceLine{Event: (*adminapi.TraceEvent)(&events[i]), Shard: t.shard}); err != nil {
			return err
		}
	}
	if missed > 0 {
		return t.send(adminapi.TraceLine{Missed: missed, Shard: t.shard})
	}
	return nil
}

func (t *traceStream) send(line adminapi.TraceLine) error {
	if err := context.Cause(t.r.Context()); err != nil {
		return err
	}
	if t.oneConnection && line.Event != nil && line.Event.Kind == activity.Disconnect {
		t.done = true
	}
	_, err := t.w.Write(jsonLine(line))
	return err
}

// followNewShards starts to follow the other shards that have no follower yet, and waits for their first attempts.
func (t *traceStream) followNewShards() {
	if isRepeated(t.r) {
		return
	}
	var attempts sync.WaitGroup
	for shard := range t.backend.peers() {
		if !t.followed[shard] {
			t.followed[shard] = true
			attempts.Add(1)
			t.followers.Go(func() { t.follow(shard, sync.OnceFunc(attempts.Done)) })
		}
	}
	attempts.Wait()
}

// follow passes on another shard's events until the trace ends. It reconnects after a failover, and reports the gap.
func (t *traceStream) follow(shard int, attempted func()) {
	for missing := false; ; {
		done := t.readShard(shard, func() {
			attempted()
			if missing {
				t.forward(adminapi.TraceLine{Notice: fmt.Sprintf("tracing shard %d again", shard)})
			}
			missing = false
		})
		attempted()
		if !done && !missing {
			missing = true
			t.forward(adminapi.TraceLine{
				Notice: fmt.Sprintf("shard %d is unavailable, so its events are being missed", shard),
			})
		}
		if done || !wait.For(t.r.Context().Done(), traceRetryPause) {
			return
		}
	}
}

// readShard reads one response from another shard, and reports whether it was complete.
func (t *traceStream) readShard(shard int, started func()) (done bool) {
	ctx, cancel := context.WithCancel(t.r.Context())
	defer cancel()
	silence := time.AfterFunc(fanOutTimeout, cancel)
	defer silence.Stop()
	req, err := repeatedRequest(t.r.WithContext(ctx), nil, shard)
	if err != nil {
		return false
	}
	res, err := t.backend.shardClient.Transport.RoundTrip(req) // without the client's timeout
	if err != nil {
		return false
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return false
	}
	silence.Stop()
	started()
	for lines := bufio.NewScanner(res.Body); ; {
		var line adminapi.TraceLine
		silence.Reset(2 * adminapi.WatchHeartbeat)
		if !lines.Scan() || json.Unmarshal(lines.Bytes(), &line) != nil || line.Done {
			return line.Done
		}
		silence.Stop()
		if line.Event != nil || line.Missed > 0 {
			t.forward(line)
		}
	}
}

func (t *traceStream) forward(line adminapi.TraceLine) {
	select {
	case t.remote <- line:
	case <-t.r.Context().Done():
	}
}
