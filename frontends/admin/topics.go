package admin

import (
	"errors"
	"fmt"
	"net/http"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
)

const (
	maxBindings = 1000 // bindings per response
	maxRetained = 100  // retained messages per response
)

func (a *backend) listBindings(r *http.Request) (int, any, error) {
	limit, err := queryInt(r, "limit", maxMessages, maxBindings)
	if err != nil {
		return 0, nil, err
	}
	q := r.URL.Query()
	got, err := a.client.Bindings(r.Context(), q.Get("queue"), q.Get("after"), limit)
	if err != nil {
		return 0, nil, withQueueName(err, q.Get("queue"))
	}
	list := BindingList{Bindings: make([]Binding, len(got))}
	for i := range got {
		list.Bindings[i] = apiBinding(&got[i])
	}
	if n := len(got); n == limit {
		if list.Next = got[n-1].Filter; q.Get("queue") == "" {
			list.Next = got[n-1].After()
		}
	}
	return http.StatusOK, list, nil
}

func (a *backend) bind(r *http.Request, b []byte) (int, any, error) {
	var req BindRequest
	if err := decode(b, &req); err != nil {
		return 0, nil, err
	}
	auditResource(r, req.Filter+" -> "+req.Queue)
	if err := checkFilter(req.Filter); err != nil {
		return 0, nil, err
	}
	binding := core.Binding{Filter: req.Filter, Queue: req.Queue, Origin: core.OriginAdmin}
	binding.Options.Selector = req.Selector
	if err := a.client.Bind(r.Context(), binding); err != nil {
		return 0, nil, withQueueName(err, req.Queue)
	}
	return http.StatusCreated, apiBinding(&binding), nil
}

func (a *backend) unbind(r *http.Request) (int, any, error) {
	q := r.URL.Query()
	auditResource(r, q.Get("filter")+" -> "+q.Get("queue"))
	err := a.client.Unbind(r.Context(), q.Get("filter"), q.Get("queue"))
	return http.StatusNoContent, nil, withQueueName(err, q.Get("queue"))
}

func (a *backend) publishTopic(r *http.Request, b []byte) (int, any, error) {
	var req TopicRequest
	if err := decode(b, &req); err != nil {
		return 0, nil, err
	}
	auditResource(r, req.Topic)
	msgs, err := coreMessages(req.Messages)
	if err != nil {
		return 0, nil, err
	}
	for i := range msgs {
		msgs[i].ID = core.NewMessageID()
	}
	out, err := a.client.PublishTopic(r.Context(), core.TopicPublish{Topic: req.Topic, Messages: msgs, Retain: req.Retain}, nil)
	if err != nil {
		return 0, nil, withTopicName(err, req.Topic)
	}
	res := TopicResponse{Messages: make([]TopicPublished, len(out))}
	for i, p := range out {
		res.Messages[i] = TopicPublished{ID: msgs[i].ID.String(), Queues: p.Matched, Full: p.Full, TooLarge: p.TooLarge}
	}
	return http.StatusOK, res, nil
}

func (a *backend) listRetained(r *http.Request) (int, any, error) {
	limit, err := queryInt(r, "limit", 10, maxRetained)
	if err != nil {
		return 0, nil, err
	}
	q := r.URL.Query()
	filter, after := q.Get("filter"), q.Get("after")
	if filter == "" {
		filter = "#"
	}
	if err := checkFilter(filter); err != nil {
		return 0, nil, err
	}
	list := RetainedList{Retained: []Retained{}}
	size, more := 0, false
	err = a.client.RetainedAfter(r.Context(), filter, after, func(topic string, m *core.Stored) bool {
		if n := len(list.Retained); n == limit || n > 0 && size+len(m.Body) > maxResponseBytes {
			more = true
			return false
		}
		size += len(m.Body)
		list.Retained = append(list.Retained, Retained{Topic: topic, Message: apiMessage(m, core.MessageState{})})
		return true
	})
	if err != nil {
		return 0, nil, err
	}
	if more {
		list.Next = list.Retained[len(list.Retained)-1].Topic
	}
	return http.StatusOK, list, nil
}

func apiBinding(b *core.Binding) Binding {
	return Binding{
		Filter: b.Filter, Queue: b.Queue, Origin: enumName(b.Origin, originNames()),
		NoLocal: b.Options.NoLocal, Selector: b.Options.Selector,
	}
}

// originNames lists the API names of core.Origin, indexed by value.
func originNames() []string {
	return []string{"core", "sqs", "stomp", "mqtt", "admin", "openwire", core.OriginPlugin: "plugin"}
}

// checkFilter refuses a topic filter that is invalid or that has the wildcards of another protocol.
func checkFilter(filter string) error {
	if err := match.CheckFilterSyntax(filter); err != nil {
		return fmt.Errorf("%w: %w", core.ErrInvalidTopic, err)
	}
	return nil
}

// withQueueName adds the queue's name to the error text if err is ErrNoQueue.
func withQueueName(err error, name string) error {
	if name != "" && errors.Is(err, core.ErrNoQueue) {
		return fmt.Errorf("%w: %s", err, name)
	}
	return err
}

// withTopicName adds the offending topic to the error text if err is ErrInvalidTopic.
func withTopicName(err error, name string) error {
	if errors.Is(err, core.ErrInvalidTopic) {
		return fmt.Errorf("%w: %.100q", err, name)
	}
	return err
}
