package sns

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/wait"
)

// TopicList is the response of GET /api/v1/plugins/sns/topics. The parameter "name" selects one topic, and "after" the
// next page.
type TopicList struct {
	Topics []TopicStatus `json:"topics"`        // sorted by name
	Next   string        `json:"next,omitzero"` // the value of "after" for the next page, if there is one
}

// TopicStatus describes a topic.
type TopicStatus struct {
	Name          string               `json:"name"`
	ARN           string               `json:"arn"`
	Topic         string               `json:"topic"` // the name under which other protocols see it
	FIFO          bool                 `json:"fifo"`
	Subscriptions []SubscriptionStatus `json:"subscriptions"`
}

// SubscriptionStatus describes a subscription. It omits the ARN, with which anyone could end an HTTP subscription.
type SubscriptionStatus struct {
	Protocol string `json:"protocol"`
	// Endpoint is the name of a queue, or a URL without its user, path and query, which may hold secrets.
	Endpoint          string `json:"endpoint"`
	State             string `json:"state"` // pending, confirmed or deleted
	User              string `json:"user,omitzero"`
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

func (p *Plugin) serveTopics(w http.ResponseWriter, r *http.Request) {
	s, err := p.awaitService(r.Context())
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	list, subscriptions := s.page(r.FormValue("name"), r.FormValue("after"))
	for i := range list.Topics {
		for _, sub := range subscriptions[i] {
			list.Topics[i].Subscriptions = append(list.Topics[i].Subscriptions, s.status(r.Context(), sub))
		}
		slices.SortFunc(list.Topics[i].Subscriptions, func(a, b SubscriptionStatus) int {
			return strings.Compare(a.Endpoint, b.Endpoint)
		})
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(list) // fails only if the client has left
}

// page returns a page of topics, and separately the subscriptions of each.
func (s *service) page(only, after string) (list TopicList, subscriptions [][]*subscription) {
	s.mu.Lock()
	defer s.mu.Unlock()
	list.Topics = []TopicStatus{}
	start, _ := slices.BinarySearch(s.names, after+"\x00")
	listed := 0
	for _, name := range s.names[start:] {
		if only != "" && name != only {
			continue
		}
		if n := len(list.Topics); n == pageSize || listed >= maxListedSubscriptions {
			list.Next = list.Topics[n-1].Name
			break
		}
		t := s.topic(name)
		list.Topics = append(list.Topics, TopicStatus{
			name, t.settings.Load().arn, prefix + name, isFIFO(name), []SubscriptionStatus{},
		})
		subscriptions = append(subscriptions, slices.Clone(t.subscriptions))
		listed += len(t.subscriptions)
	}
	return list, subscriptions
}

func (s *service) status(ctx context.Context, sub *subscription) SubscriptionStatus {
	status := SubscriptionStatus{
		Protocol:          sub.Protocol,
		Endpoint:          sub.loggedEndpoint(),
		State:             sub.State,
		User:              sub.userName(),
		Declared:          sub.Declared,
		Raw:               sub.raw,
		FilterPolicy:      sub.Attributes[attrFilterPolicy],
		FilterPolicyScope: sub.Attributes[attrFilterScope],
		DeadLetterQueue:   sub.deadLetterQueue,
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
