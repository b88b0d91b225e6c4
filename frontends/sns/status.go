package sns

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/wait"
)

// TopicList is the response of GET /api/v1/plugins/sns/topics. The parameter "name" selects one topic, "queue" those that
// feed a queue, and "brief=true" omits their subscriptions. The other parameters are those of the admin API's lists.
type TopicList struct {
	Topics []TopicStatus `json:"topics"`        // by default, sorted by name
	Next   string        `json:"next,omitzero"` // the value of "after" for the next page, if there is one
	Count  ListCount     `json:"count"`
}

// TopicStatus describes a topic.
type TopicStatus struct {
	Name              string               `json:"name"`
	ARN               string               `json:"arn"`
	Topic             string               `json:"topic"` // the name under which other protocols see it
	FIFO              bool                 `json:"fifo"`
	ContentDedup      bool                 `json:"content_dedup,omitzero"`
	MaxMessageBytes   int                  `json:"max_message_bytes,omitzero"` // zero unless it has been set
	Declared          bool                 `json:"declared,omitzero"`
	Version           uint64               `json:"version"` // for if_version; the subscriptions do not affect it
	SubscriptionCount int                  `json:"subscription_count"`
	Subscriptions     []SubscriptionStatus `json:"subscriptions"`
	// SubscriptionsVersion is for the parameter if_subscriptions of the topic's removal.
	SubscriptionsVersion uint64 `json:"subscriptions_version"`
}

// SubscriptionList is the response of GET /api/v1/plugins/sns/topics/NAME/subscriptions. See [TopicList].
type SubscriptionList struct {
	Subscriptions []SubscriptionStatus `json:"subscriptions"` // by default, sorted by endpoint
	Next          string               `json:"next,omitzero"`
	Count         ListCount            `json:"count"`
}

// SubscriptionStatus describes a subscription. It omits the ARN, with which anyone could end an HTTP subscription.
type SubscriptionStatus struct {
	ID       string `json:"id"`      // differs from the ID in the ARN
	Version  uint64 `json:"version"` // for if_version
	Protocol string `json:"protocol"`
	// Endpoint is the name of a queue, or a URL without its user, path and query, which may hold secrets.
	Endpoint string `json:"endpoint"`
	// Path is the rest of a URL, with likely credentials in its query masked. Only the list of a topic's subscriptions has it,
	// for an administrator who passes "paths=true".
	Path              string `json:"path,omitzero"`
	State             string `json:"state"` // pending, confirmed, ending or deleted
	User              string `json:"user,omitzero"`
	Operator          string `json:"operator,omitzero"` // the user of the admin API who subscribed a URL
	Paused            string `json:"paused,omitzero"`   // why the messages for a URL wait
	Declared          bool   `json:"declared,omitzero"`
	Raw               bool   `json:"raw"`
	FilterPolicy      string `json:"filter_policy,omitzero"`
	FilterPolicyScope string `json:"filter_policy_scope,omitzero"` // empty for message attributes
	DeadLetterQueue   string `json:"dead_letter_queue,omitzero"`
	QueueMissing      bool   `json:"queue_missing,omitzero"` // the queue of an SQS subscription does not exist
	// ConfirmedAt is when a confirmed subscription began to get messages. Older subscriptions lack it.
	ConfirmedAt time.Time `json:"confirmed_at,omitzero"`

	// The remaining fields apply to HTTP and HTTPS. The counts start at zero after a restart or failover.
	Backlog     int64     `json:"backlog,omitzero"` // messages that wait for an attempt or are being sent
	Delivered   int64     `json:"delivered,omitzero"`
	Failed      int64     `json:"failed,omitzero"` // messages whose last attempt failed
	LastError   string    `json:"last_error,omitzero"`
	LastErrorAt time.Time `json:"last_error_at,omitzero"`
}

// loggedEndpoint returns the endpoint as SubscriptionStatus shows it.
func (s *subscription) loggedEndpoint() string {
	if u, err := url.Parse(s.Endpoint); err == nil && s.isHTTP() {
		return u.Scheme + "://" + u.Host
	} else if s.Protocol == protocolSQS {
		return s.queue
	}
	return s.Endpoint
}

// roleHeader holds the caller's role. The admin API sets it.
const roleHeader = "Leasemq-Caller-Role"

// A query parameter is taken for a credential unless it is a short, plain value under a name that does not suggest one.
var (
	plainParameter = regexp.MustCompile(`^[\w.-]+=[\w.-]{0,15}$`)
	credentialName = regexp.MustCompile(`(?i)auth|code|cred|hash|jwt|key|mac|pass|pin|pw|secret|session|sig|tok`)
)

// shownPath returns the path and query of a webhook for SubscriptionStatus, or "" for another subscription.
func (s *subscription) shownPath() string {
	u, err := url.Parse(s.Endpoint)
	if err != nil || !s.isHTTP() {
		return ""
	}
	if u.RawQuery == "" {
		return u.EscapedPath()
	}
	parameters := strings.Split(u.RawQuery, "&")
	for i, parameter := range parameters {
		name, _, hasValue := strings.Cut(parameter, "=")
		if !hasValue || strings.HasSuffix(parameter, "=") {
			parameters[i] = mask // it may be a bare token, such as one in Base64
		} else if !plainParameter.MatchString(parameter) || credentialName.MatchString(name) {
			parameters[i] = name + "=" + mask
		}
	}
	return u.EscapedPath() + "?" + strings.Join(parameters, "&")
}

const (
	maxListedSubscriptions = 1000 // ends a page of topics early
	loadWait               = 10 * time.Second
)

// awaitService waits for Run to load the topics, which can include creating the signing key. The node is ready before that.
func (p *Plugin) awaitService(ctx context.Context) (*service, error) {
	ctx, cancel := context.WithTimeout(ctx, loadWait)
	defer cancel()
	s := p.running.Load()
	for s == nil && wait.For(ctx.Done(), 10*time.Millisecond) {
		s = p.running.Load()
	}
	if s == nil {
		return nil, fmt.Errorf("the SNS topics are not loaded yet: %w", ctx.Err())
	}
	return s, nil
}

// subscriptionsOf returns the subscriptions of a topic, which need not exist. The caller does not hold s.mu.
func (s *service) subscriptionsOf(name string) []*subscription {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t := s.topic(name); t != nil {
		return slices.Clone(t.subscriptions)
	}
	return nil
}

// feeds reports whether a queue can get the subscription's messages.
func (s *subscription) feeds(queue string) bool {
	return s.deadLetterQueue == queue || (s.Protocol == protocolSQS && s.queue == queue)
}

// serveTopics returns a [TopicList].
func (s *service) serveTopics(r *http.Request) (any, error) {
	l, err := newListing[*topic](r, "name", "subscriptions")
	if err != nil {
		return nil, err
	}
	only := r.FormValue("name")
	queue := r.FormValue("queue")
	feedsQueue := func(sub *subscription) bool { return sub.feeds(queue) }
	s.mu.Lock()
	for _, name := range s.names {
		if only != "" && name != only {
			continue
		}
		if t := s.topic(name); queue == "" || slices.ContainsFunc(t.subscriptions, feedsQueue) {
			l.add(t, name, map[string]int64{"subscriptions": int64(len(t.subscriptions))}, name)
		}
	}
	s.mu.Unlock()

	entries, more, count := l.page()
	list := TopicList{Topics: []TopicStatus{}, Count: count}
	listed := 0
	for i, e := range entries {
		status := s.topicStatus(r.Context(), e.item, r.FormValue("brief") == "true")
		list.Topics = append(list.Topics, status)
		listed += len(status.Subscriptions)
		if listed >= maxListedSubscriptions && i < len(entries)-1 {
			more = true
			break
		}
	}
	if more {
		list.Next = entries[len(list.Topics)-1].cursor
	}
	return list, nil
}

func (s *service) topicStatus(ctx context.Context, t *topic, brief bool) TopicStatus {
	settings := t.settings.Load()
	name := settings.Name
	subscriptions := s.subscriptionsOf(name)
	status := TopicStatus{
		Name:              name,
		ARN:               settings.arn,
		Topic:             prefix + name,
		FIFO:              isFIFO(name),
		ContentDedup:      settings.Attributes[attrContentDedup] != "",
		Declared:          s.declaresTopic(name),
		Version:           settings.version(),
		SubscriptionCount: len(subscriptions),
		Subscriptions:     []SubscriptionStatus{},
	}
	status.SubscriptionsVersion = subscriptionsVersion(subscriptions)
	status.MaxMessageBytes, _ = strconv.Atoi(settings.Attributes[attrMaxBytes])
	if brief {
		return status
	}
	for _, sub := range subscriptions {
		status.Subscriptions = append(status.Subscriptions, s.status(ctx, sub))
	}
	slices.SortFunc(status.Subscriptions, func(a, b SubscriptionStatus) int {
		return strings.Compare(a.Endpoint, b.Endpoint)
	})
	return status
}

// serveSubscriptions returns a [SubscriptionList].
func (s *service) serveSubscriptions(r *http.Request) (any, error) {
	l, err := newListing[*subscription](r, "endpoint", "delivered", "failed")
	if err != nil {
		return nil, err
	}
	// An administrator can also read the paths in an export.
	showsPaths := r.FormValue("paths") == "true" && r.Header.Get(roleHeader) == "admin"
	pathOf := func(sub *subscription) string {
		if !showsPaths {
			return ""
		}
		return sub.shownPath()
	}
	for _, sub := range s.subscriptionsOf(r.PathValue("topic")) {
		o := cmp.Or(sub.outbox, new(outbox))
		numbers := map[string]int64{"delivered": o.delivered.Load(), "failed": o.failed.Load()}
		endpoint := sub.loggedEndpoint()
		l.add(sub, endpoint+" "+sub.publicID(), numbers,
			endpoint+pathOf(sub), sub.publicID(), sub.queue, sub.State, sub.deadLetterQueue, sub.Attributes[attrFilterPolicy])
	}
	entries, more, count := l.page()
	list := SubscriptionList{Subscriptions: []SubscriptionStatus{}, Count: count}
	for _, e := range entries {
		status := s.status(r.Context(), e.item)
		status.Path = pathOf(e.item)
		list.Subscriptions = append(list.Subscriptions, status)
	}
	if more {
		list.Next = entries[len(entries)-1].cursor
	}
	return list, nil
}

func (s *service) status(ctx context.Context, sub *subscription) SubscriptionStatus {
	status := SubscriptionStatus{
		ID:                sub.publicID(),
		Version:           sub.version(),
		Protocol:          sub.Protocol,
		Endpoint:          sub.loggedEndpoint(),
		State:             sub.State,
		User:              sub.userName(),
		Paused:            s.pauseReason(sub),
		Declared:          s.declaresSubscription(sub),
		Raw:               sub.raw,
		FilterPolicy:      sub.Attributes[attrFilterPolicy],
		FilterPolicyScope: sub.Attributes[attrFilterScope],
		DeadLetterQueue:   sub.deadLetterQueue,
	}
	if operator := sub.webhook().Operator; operator != nil {
		status.Operator = operator.Name
	}
	if sub.State == stateConfirmed && sub.ConfirmedAt != 0 {
		status.ConfirmedAt = time.UnixMilli(sub.ConfirmedAt).UTC()
	}
	if o := sub.outbox; o != nil {
		stats, _ := s.broker.Stats(ctx, sub.queue) // the subscription may just have ended
		status.Backlog = stats.Messages
		status.Delivered = o.delivered.Load()
		status.Failed = o.failed.Load()
		if last := o.lastError.Load(); last != nil {
			status.LastError = last.text
			status.LastErrorAt = last.at
		}
	} else if sub.Protocol == protocolSQS {
		_, err := s.broker.Queue(ctx, sub.queue)
		status.QueueMissing = errors.Is(err, core.ErrNoQueue)
	}
	return status
}
