package bridge

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/plugins"
)

// The states of a link.
const (
	StateIdle         = "idle"         // connected, with nothing to move
	StateForwarding   = "forwarding"   // a message has been confirmed within the last few seconds
	StateBlocked      = "blocked"      // connected, but at least one queue makes no progress
	StateDisconnected = "disconnected" // the link has no connection to its remote, or no subscription there yet
)

const (
	// recent is how long a link counts as forwarding after a confirmation.
	recent = 3 * time.Second
	// warnInterval is the least time between two warnings of one kind about one link.
	warnInterval   = 10 * time.Second
	maxErrorBytes  = 1000
	backlogTimeout = 2 * time.Second
)

// Counts holds the numbers of messages that a link has handled since this node became the primary.
type Counts struct {
	Forwarded int64 `json:"forwarded"` // confirmed by their target
	Skipped   int64 `json:"skipped"`   // topic messages that are excluded or would have looped, or that RabbitMQ could not route
	Poison    int64 `json:"poison"`    // refused permanently, and dead-lettered
	// Gaps counts the occasions on which the link lost messages or may have. One gap can be any number of messages.
	Gaps int64 `json:"gaps"`
}

// Status describes a link. GET /api/v1/plugins/bridge/links returns a list of them in the field "links".
type Status struct {
	Remote    string `json:"remote"`
	Name      string `json:"name"`
	Direction string `json:"direction"`
	Queue     string `json:"queue,omitempty"`
	Topic     string `json:"topic,omitempty"`
	OnDemand  bool   `json:"on_demand,omitempty"`
	State     string `json:"state"`
	URL       string `json:"url,omitempty"` // to which the link is connected
	// Backlog counts the local messages that the link has yet to move. It is nil if the count is unavailable, and for an
	// incoming link, which cannot see the remote's queue, unless it has parked messages.
	Backlog *int64 `json:"backlog,omitempty"`
	Counts
	LastConfirmedAt time.Time `json:"last_confirmed_at,omitzero"`
	// LastError says why the link is blocked or disconnected. In the other states, it is the latest error, if any.
	LastError   string    `json:"last_error,omitempty"`
	LastErrorAt time.Time `json:"last_error_at,omitzero"`
	// LastGap says why the link last missed messages, or may have.
	LastGap   string    `json:"last_gap,omitempty"`
	LastGapAt time.Time `json:"last_gap_at,omitzero"`
	// Warning says what the operator should change although the link works.
	Warning string `json:"warning,omitempty"`
}

// problem is an error with its time.
type problem struct {
	text string
	at   time.Time
}

// status tracks a link's progress. It is safe for concurrent use.
type status struct {
	log    *slog.Logger
	failed func(state, reason string) // called with mu held

	mu          sync.Mutex
	url         string // empty while disconnected
	subscribing bool   // the remote has yet to accept the subscription of an incoming MQTT link
	counts      Counts
	connectedAt time.Time
	confirmedAt time.Time
	last        problem
	gap         problem // the latest one
	warning     string
	// blocked holds why each queue makes no progress. It outlasts connections, so that a remote that accepts connections
	// but no messages does not appear to recover.
	blocked  map[string]problem
	warnedAt map[string]time.Time // by event
}

func (s *status) recordLocked(event string, err error) problem {
	text := printable.Escape(activity.WithoutRejection(err.Error()), "")
	s.last = problem{fmt.Sprintf("%.*s", maxErrorBytes, text), time.Now()}
	if s.warnedAt == nil {
		s.warnedAt = map[string]time.Time{}
	}
	if s.last.at.Sub(s.warnedAt[event]) >= warnInterval {
		s.warnedAt[event] = s.last.at
		s.log.Warn(event, "error", s.last.text)
	}
	return s.last
}

func (s *status) connect(url string, subscribing bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.url = url
	s.connectedAt = time.Now()
	s.subscribing = subscribing
	s.log.Info("bridge link connected", "url", url)
}

// subscribed records that the remote has accepted the subscription of an incoming MQTT link.
func (s *status) subscribed() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.subscribing = false
	delete(s.blocked, "")
}

func (s *status) disconnect(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.url = ""
	s.failed(StateDisconnected, s.recordLocked("bridge link disconnected", err).text)
}

// note records an error that does not stop the link.
func (s *status) note(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.recordLocked("bridge link error", err)
}

// deadLettered records why the link has dead-lettered a message.
func (s *status) deadLettered(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.recordLocked("bridge link dead-lettered a message", err)
}

// conflict records that the remote has returned to an earlier retained message.
func (s *status) conflict(topic string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.recordLocked("bridge link resolved a conflict", fmt.Errorf("the remote has an earlier retained value of "+
		"the topic %.300q, which this site has replaced or cleared; sending that change again", topic))
}

// miss records that the link has missed messages, or may have.
func (s *status) miss(reason error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.counts.Gaps++
	s.gap = s.recordLocked("bridge link may have missed messages", reason)
}

// setWarning replaces the link's warning, and logs it if it is new. An empty text removes it.
func (s *status) setWarning(text string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if text != "" && text != s.warning {
		s.log.Warn("bridge link needs attention", "warning", text)
	}
	s.warning = text
}

func (s *status) block(queue string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if queue != "" {
		err = fmt.Errorf("queue %q: %w", queue, err)
	}
	if s.blocked == nil {
		s.blocked = map[string]problem{}
	}
	s.blocked[queue] = s.recordLocked("bridge link blocked", err)
	s.failed(StateBlocked, s.last.text)
}

func (s *status) unblock(queue string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.blocked, queue)
}

// keepOnly forgets the problems of the queues that no longer need a flow. The queue of a topic link always needs one.
func (s *status) keepOnly(queues []string) {
	needed := make(map[string]bool, len(queues))
	for _, queue := range queues {
		needed[queue] = true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.blocked, func(queue string, _ problem) bool { return !isTopicQueue(queue) && !needed[queue] })
}

func (s *status) count(n Counts) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.counts.Forwarded += n.Forwarded
	s.counts.Skipped += n.Skipped
	s.counts.Poison += n.Poison
	if n.Forwarded > 0 {
		s.confirmedAt = time.Now()
	}
}

// snapshot returns the fields of a Status that change.
func (s *status) snapshot() Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	state := StateIdle
	last := s.last
	switch {
	case s.url == "":
		state = StateDisconnected
	case len(s.blocked) > 0:
		state = StateBlocked
		last = slices.MaxFunc(slices.Collect(maps.Values(s.blocked)), func(a, b problem) int {
			return a.at.Compare(b.at)
		})
	case time.Since(s.confirmedAt) < recent:
		state = StateForwarding
	case s.subscribing:
		state = StateDisconnected
		last = problem{"the remote has not yet accepted the subscription", time.Now()}
	}
	return Status{
		State: state, URL: s.url, Counts: s.counts, LastConfirmedAt: s.confirmedAt,
		LastError: last.text, LastErrorAt: last.at, LastGap: s.gap.text, LastGapAt: s.gap.at, Warning: s.warning,
	}
}

// statuses describes the running links.
func (p *Plugin) statuses(ctx context.Context) []Status {
	ctx, cancel := context.WithTimeout(ctx, backlogTimeout)
	defer cancel()
	all := []Status{}
	for _, l := range p.runningLinks() {
		s := l.status.snapshot()
		s.Remote = l.remote.Name
		s.Name = l.Name
		s.Direction = l.Direction
		s.Queue = l.Queue
		s.Topic = l.Topic
		s.OnDemand = l.OnDemand
		if !l.incoming() {
			s.Backlog = l.backlog(ctx)
		} else if l.Topic != "" {
			if n, err := l.parked(ctx); err == nil && n > 0 {
				s.Backlog = &n
			}
		}
		all = append(all, s)
	}
	return all
}

func (l *link) backlog(ctx context.Context) *int64 {
	names, err := l.queues(ctx)
	if err != nil {
		return nil
	}
	total := int64(0)
	for _, name := range names {
		stats, err := l.client.Stats(ctx, name)
		if err != nil {
			return nil
		}
		total += stats.Ready + stats.InFlight
	}
	return &total
}

func (p *Plugin) serveLinks(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	// This fails only if the client has left.
	_ = json.NewEncoder(w).Encode(map[string]any{"site": p.config.Site, "links": p.statuses(r.Context())})
}

// ExplainQueue implements [plugins.QueueExplainer].
func (p *Plugin) ExplainQueue(queue string) (findings []plugins.Finding) {
	for _, l := range p.runningLinks() {
		s := &l.status
		s.mu.Lock()
		state := StateBlocked
		reason := s.blocked[queue].text
		if s.url == "" {
			state = StateDisconnected
			reason = cmp.Or(s.last.text, "it is connecting")
		}
		s.mu.Unlock()
		if reason != "" && l.serves(queue) {
			findings = append(findings, plugins.Finding{
				Code: "bridge_" + state, Command: "broker bridge ls", Consumer: !l.incoming(),
				Text: fmt.Sprintf("The bridge link %s/%s, which moves this queue's messages %s, is %s: %s.",
					l.remote.Name, l.Name, l.Direction, state, reason),
				Advice: "Fix the cause. The link retries by itself, and the messages wait at their source.",
			})
		}
	}
	return findings
}

// collect reports the metrics of the running links. Only the primary of shard 0 has any.
func (p *Plugin) collect(ch chan<- prometheus.Metric) {
	for _, s := range p.statuses(context.Background()) {
		report := func(kind prometheus.ValueType, name, help string, v int64, state ...string) {
			labels := []string{"remote", "link", "state"}[:2+len(state)]
			desc := prometheus.NewDesc(name, help, labels, nil)
			ch <- prometheus.MustNewConstMetric(desc, kind, float64(v), append([]string{s.Remote, s.Name}, state...)...)
		}
		for _, state := range []string{StateIdle, StateForwarding, StateBlocked, StateDisconnected} {
			var current int64
			if state == s.State {
				current = 1
			}
			report(prometheus.GaugeValue, "link_state",
				"1 for the state that a bridge link is in, and 0 for the others.", current, state)
		}
		if s.Backlog != nil {
			report(prometheus.GaugeValue, "backlog_messages",
				"Local messages that a bridge link has yet to move.", *s.Backlog)
		}
		report(prometheus.GaugeValue, "last_confirmed_timestamp_seconds",
			"When a message last crossed a bridge link; 0 if none has.", max(s.LastConfirmedAt.Unix(), 0))
		report(prometheus.CounterValue, "forwarded_messages_total",
			"Messages that have crossed a bridge link.", s.Forwarded)
		report(prometheus.CounterValue, "skipped_messages_total",
			"Topic messages that would have looped, or that RabbitMQ could not route.", s.Skipped)
		report(prometheus.CounterValue, "poison_messages_total",
			"Messages that a bridge link has dead-lettered.", s.Poison)
		report(prometheus.CounterValue, "gaps_total",
			"Occasions on which a bridge link missed messages, or may have.", s.Gaps)
		report(prometheus.GaugeValue, "last_gap_timestamp_seconds",
			"When a bridge link last missed messages, or may have; 0 if it has not.", max(s.LastGapAt.Unix(), 0))
	}
}
