package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/tap"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

const (
	maxBindings = 1000 // bindings per response
	maxRetained = 100  // retained messages per response

	// One request deletes at most this many retained messages, and stops once it has read this many bytes.
	maxDeletedRetained = 1000
	maxDeletedBytes    = 4 << 20
)

func (a *backend) listBindings(r *http.Request) (adminapi.BindingList, error) {
	p, err := newPager[adminapi.Binding](r, maxBindings, "stored", "filter", "queue")
	if err != nil {
		return adminapi.BindingList{}, err
	}
	queue := r.URL.Query().Get("queue")
	kind := r.URL.Query().Get("kind")
	if kind != "" && kind != "queue" && kind != "subscription" {
		return adminapi.BindingList{}, fmt.Errorf("%w: invalid kind %.100q: use queue or subscription",
			errBadRequest, kind)
	}

	size := scanPage
	if p.plain() && kind == "" {
		size = p.limit + 1 // nothing is filtered or sorted, so one read fills the page
	}
	after := p.start()
	for more := true; more; {
		got, err := a.client.Bindings(r.Context(), queue, after, size)
		if err != nil {
			return adminapi.BindingList{}, withQueueName(err, queue)
		}
		for i := 0; i < len(got) && more; i++ {
			b := &got[i]
			after = b.Filter
			if queue == "" {
				after = b.After()
			}

			internal := a.client.ReservedQueue(b.Queue)
			if internal {
				b.Filter = match.HideToken(b.Filter)
			}
			ofKind := kind == "" || internal == (kind == "subscription")
			if p.matches(b.Filter, b.Queue) && ofKind {
				more = p.add(bindingKey(b, p.sort, after), apiBinding(b))
			}
		}
		more = more && len(got) == size
	}

	var list adminapi.BindingList
	list.Bindings, list.Next, list.Count = p.page()
	return list, nil
}

// bindingKey returns a binding's position in a list. The cursor is its position in storage.
func bindingKey(b *core.Binding, order, cursor string) listKey {
	switch order {
	case "filter":
		return listKey{text: b.Filter + "\x00" + b.Queue}
	case "queue":
		return listKey{text: b.Queue + "\x00" + b.Filter}
	}
	return listKey{text: cursor}
}

func (a *backend) bind(r *http.Request, req adminapi.BindRequest) (adminapi.Binding, error) {
	auditResource(r, req.Filter+" -> "+req.Queue)
	cond, err := parseCondition(r, "binding", req.Filter+" -> "+req.Queue)
	if err = cmp.Or(err, checkFilter(req.Filter)); err != nil {
		return adminapi.Binding{}, err
	}
	if err := a.checkBinding(r.Context(), "binding.create", req.Filter, req.Queue); err != nil {
		return adminapi.Binding{}, err
	}
	binding := core.Binding{Filter: req.Filter, Queue: req.Queue, Origin: core.OriginAdmin}
	binding.Options.Selector = req.Selector
	if err := cond.client(a.client).Bind(r.Context(), binding); err != nil {
		err = cond.missingAsChanged(err, core.ErrNoQueue)
		return adminapi.Binding{}, withHint(withQueueName(err, req.Queue), match.TopicHint(req.Filter))
	}
	out := apiBinding(&binding)
	out.Warning = match.TopicHint(req.Filter)
	if authors, _ := a.engine.Authors(req.Queue); len(authors.Bindings[req.Filter]) > 0 { // only shard 0 knows them
		out.Warning = fmt.Sprintf("the binding still needs the permissions of the user %q, who created it; "+
			"to take it over, unbind it first", authors.Bindings[req.Filter][0].Name)
	}
	return out, nil
}

func (a *backend) unbind(r *http.Request) (adminapi.None, error) {
	q := r.URL.Query()
	auditResource(r, q.Get("filter")+" -> "+q.Get("queue"))
	cond, err := parseCondition(r, "binding", q.Get("filter")+" -> "+q.Get("queue"))
	if err == nil {
		err = a.checkBinding(r.Context(), "binding.delete", q.Get("filter"), q.Get("queue"))
	}
	if err == nil {
		err = cond.client(a.client).Unbind(r.Context(), q.Get("filter"), q.Get("queue"))
		err = cond.missingAsChanged(err, core.ErrNoQueue)
	}
	if errors.Is(err, core.ErrNoBinding) {
		err = withHint(err, match.TopicHint(q.Get("filter")))
	}
	return nil, withQueueName(err, q.Get("queue"))
}

func (a *backend) publishTopic(r *http.Request, req adminapi.TopicRequest) (adminapi.TopicResponse, error) {
	auditResource(r, req.Topic)
	msgs, err := coreMessages(req.Messages)
	if err == nil && req.Subject != "" {
		err = addSubject(msgs, req.Topic, req.Subject)
	}
	if err != nil {
		return adminapi.TopicResponse{}, err
	}
	for i := range msgs {
		msgs[i].ID = core.NewMessageID()
	}
	withRouting, err := queryFlag(r, "routing")
	if err != nil {
		return adminapi.TopicResponse{}, err
	}
	var watch *tap.Tap
	if withRouting && match.CheckTopic(req.Topic) == nil {
		if watch, err = a.engine.Tap(req.Topic, callerOf(r).source.conn.Account()); err != nil {
			return adminapi.TopicResponse{}, err
		}
		defer watch.Close()
	}
	publish := core.TopicPublish{Topic: req.Topic, Messages: msgs, Retain: req.Retain}
	out, err := a.clientFor(r).PublishTopic(r.Context(), publish, nil)
	if err != nil {
		return adminapi.TopicResponse{}, withHint(err, match.TopicHint(req.Topic))
	}
	a.accepted.Add(int64(len(out)))
	res := adminapi.TopicResponse{Messages: make([]adminapi.TopicPublished, len(out)), Warning: match.TopicHint(req.Topic)}
	for i, p := range out {
		res.Messages[i] = adminapi.TopicPublished{
			ID:        msgs[i].ID.String(),
			Queues:    p.Matched,
			Full:      p.Full,
			TooLarge:  p.TooLarge,
			Duplicate: p.Ordered.Duplicate,
		}
		if msgs[i].Delay > 0 { // Matched counts the queue in which the message waits
			res.Messages[i].Queues = 0
		}
	}
	if watch != nil {
		a.addRouting(r.Context(), watch, res.Messages)
	}
	return res, nil
}

// The attribute in which the SNS frontend keeps a subject, and the limit that AWS sets.
const (
	subjectAttribute = "AWS.SNS.Subject"
	maxSubjectLength = 100 // characters
)

// addSubject gives a subject to the messages for an SNS topic.
func addSubject(msgs []core.Message, topic, subject string) error {
	if !strings.HasPrefix(topic, "sns/") {
		return fmt.Errorf("%w: subject: only an SNS topic, whose name starts with sns/, takes one", core.ErrInvalidArgument)
	}
	if utf8.RuneCountInString(subject) > maxSubjectLength || strings.ContainsFunc(subject, unicode.IsControl) {
		return fmt.Errorf("%w: subject: use up to %d characters, without control characters",
			core.ErrInvalidArgument, maxSubjectLength)
	}
	attribute := core.Attribute{Name: subjectAttribute, Type: message.TypeString, Value: []byte(subject)}
	for i := range msgs {
		msgs[i].Attributes = append(msgs[i].Attributes, attribute)
	}
	return nil
}

func (a *backend) listRetained(r *http.Request) (adminapi.RetainedList, error) {
	p, err := newPager[string](r, maxRetained, "topic", "published")
	if err != nil {
		return adminapi.RetainedList{}, err
	}
	given := r.URL.Query().Get("filter")
	if err := checkFilter(cmp.Or(given, "#")); err != nil {
		return adminapi.RetainedList{}, err
	}
	filter := cmp.Or(given, core.AllRetained)
	var list adminapi.RetainedList
	if p.plain() {
		list, err = a.retainedPage(r.Context(), callerOf(r).memory, filter, p.start(), p.limit)
	} else {
		list, err = a.selectRetained(r.Context(), callerOf(r).memory, filter, p)
	}
	list.Warning = match.TopicHint(given)
	return list, err
}

// selectRetained is like retainedPage for a list that is searched, sorted or counted. It selects the topics first, so
// that it holds only the bodies of the page.
func (a *backend) selectRetained(
	ctx context.Context, memory *chargedWriter, filter string, p *pager[string],
) (list adminapi.RetainedList, err error) {
	id, isID := inspect.ParseID(p.search)
	err = a.client.Retained().Visit(ctx, filter, p.start(), func(topic string, m *core.Stored) bool {
		p.work += len(m.Body) >> 10 // each KiB takes about as long to read as another item
		key := listKey{text: topic}
		if p.sort == "published" {
			key.score = float64(m.EnqueuedAt)
		}
		found := p.matches(topic) || isID && m.ID == id
		return !found || p.add(key, topic)
	})
	size := 0
	for i := 0; i < min(len(p.items), p.limit) && err == nil; i++ {
		err = a.client.Retained().Revisit(ctx, p.items[i], "", func(topic string, m *core.Stored) bool {
			if !addRetained(&list, &size, memory, topic, m) {
				p.limit = i
			}
			return false
		})
	}
	_, list.Next, list.Count = p.page()
	return list, err
}

// addRetained adds a message to a list whose bodies have the given size, and reports whether it fits. The first one
// always does.
func addRetained(list *adminapi.RetainedList, size *int, memory *chargedWriter, topic string, m *core.Stored) bool {
	fits := *size+len(m.Body) <= maxResponseBytes && memory.grantMessage(int64(m.SizeBytes()))
	if !fits && len(list.Retained) > 0 {
		return false
	}
	*size += len(m.Body)
	shown := displayedMessage(m, core.MessageState{})
	list.Retained = append(list.Retained, adminapi.Retained{Topic: topic, Message: shown})
	return true
}

// retainedPage reads up to limit retained messages, and fewer if memory is short.
func (a *backend) retainedPage(
	ctx context.Context, memory *chargedWriter, filter, after string, limit int,
) (list adminapi.RetainedList, err error) {
	size := 0
	more := false
	err = a.client.Retained().Visit(ctx, filter, after, func(topic string, m *core.Stored) bool {
		more = len(list.Retained) >= limit || !addRetained(&list, &size, memory, topic, m)
		return !more
	})
	if more {
		list.Next = list.Retained[len(list.Retained)-1].Topic
	}
	return list, err
}

// deleteRetained deletes, in one commit, a bounded number of the retained messages that match a filter.
func (a *backend) deleteRetained(r *http.Request) (adminapi.RetainedDeleted, error) {
	filter := r.URL.Query().Get("filter")
	dryRun, err := queryFlag(r, "dry_run")
	if err = cmp.Or(err, checkFilter(filter)); err != nil {
		return adminapi.RetainedDeleted{}, err
	}
	asOf := int64(math.MaxInt64)
	if r.URL.Query().Has("as_of") {
		if asOf, err = strconv.ParseInt(r.URL.Query().Get("as_of"), 10, 64); err != nil {
			return adminapi.RetainedDeleted{}, fmt.Errorf("%w: as_of must be the number from a dry run", errBadRequest)
		}
	}
	callerOf(r).dryRun = dryRun
	out := adminapi.RetainedDeleted{Warning: match.TopicHint(filter)}
	newest := a.engine.Now()
	var topics []string
	size := 0
	after := r.URL.Query().Get("after")
	err = a.client.Retained().Visit(r.Context(), filter, after, func(topic string, m *core.Stored) bool {
		if len(topics) == maxDeletedRetained || size >= maxDeletedBytes {
			out.Next = topics[len(topics)-1]
			return false
		}
		if m.EnqueuedAt > asOf {
			return true
		}
		newest = max(newest, m.EnqueuedAt) // another node's clock may have been ahead
		topics = append(topics, topic)
		size = size + len(topic) + len(m.Body)
		return true
	})
	auditResource(r, fmt.Sprintf("%s (%d messages)", filter, len(topics)))
	out.Deleted = len(topics)
	if dryRun {
		out.AsOf = newest
	} else if err == nil {
		err = a.engine.DeleteRetained(r.Context(), topics)
	}
	return out, err
}

func apiBinding(b *core.Binding) adminapi.Binding {
	return adminapi.Binding{
		Filter: b.Filter, Queue: b.Queue, Origin: enumName(b.Origin, originNames),
		NoLocal: b.Options.NoLocal, Selector: b.Options.Selector, Version: bindingVersion(b),
	}
}

// originNames lists the API names of core.Origin, indexed by value.
var originNames = []string{"core", "sqs", "stomp", "mqtt", "admin", "openwire", "amqp", core.OriginPlugin: "plugin"}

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
		return withHint(fmt.Errorf("%w: %s", err, name), match.QueueHint(name))
	}
	return err
}
