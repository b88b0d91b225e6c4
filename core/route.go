package core

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
)

// Route limits.
const (
	MaxCopyTo            = 16   // entries in Routes.CopyTo
	MaxPublishTopicBytes = 1024 // length of Routes.PublishTopic
	// maxRouteQueues limits how many queues one message may pass through. Routes to further queues are skipped.
	maxRouteQueues = 64
)

// Routes forward the messages published to a queue, atomically with the publish. A destination's own routes are
// followed too. Messages that arrive by dead-lettering, a move task or a topic binding are not forwarded.
//
// A route is skipped if its destination queue does not exist or is a memory queue, or if the message has already passed
// through that queue. If the skipped route is MoveTo, the message stays in this queue.
//
// A copy keeps the ID and delay of the original. If the original has no delay, the destination queue's delay applies.
// If the destination is a FIFO queue and the message lacks a group or deduplication ID, the broker supplies them; see
// [Client.PublishTopic].
type Routes struct {
	// CopyTo lists queues that get a copy. A destination is skipped if the message exceeds its size limit. The publish
	// fails if a destination is full and uses OverflowReject.
	CopyTo []string `json:"copy_to,omitzero"`
	// MoveTo redirects each message to the named queue. The publish fails if the destination is full.
	MoveTo string `json:"move_to,omitzero"`
	// PublishTopic is a topic that gets the message instead of this queue. It may contain placeholders: in
	// "orders/{region}", {region} stands for the value of the message's "region" attribute. A missing attribute causes
	// ErrRoute. See also AttributeQoS.
	PublishTopic string `json:"publish_topic,omitzero"`
}

// Empty reports whether there are no routes.
func (r *Routes) Empty() bool { return len(r.CopyTo) == 0 && r.MoveTo == "" && r.PublishTopic == "" }

// Message attributes that control Routes.PublishTopic.
const (
	AttributeQoS    = message.PropertyQoS    // 0, 1 (default) or 2
	AttributeRetain = message.PropertyRetain // true, false, 1 or 0
)

// A TopicMessage is a message on its way to the topic in Routes.PublishTopic.
type TopicMessage struct {
	Topic   string
	Message Message
	// Retain and Unreliable come from the attributes AttributeRetain and AttributeQoS. Unreliable stands for QoS 0.
	Retain, Unreliable bool
}

// ToTopic prepares m for the topic r.PublishTopic, whose placeholders it replaces with m's attribute values. Errors wrap
// ErrRoute.
func (r *Routes) ToTopic(m *Message) (p TopicMessage, err error) {
	p.Topic, err = expand(r.PublishTopic, func(name string) (string, error) { return attributeLevel(m, name) })
	if err == nil && (match.CheckTopic(p.Topic) != nil || strings.HasPrefix(p.Topic, "$") && !strings.HasPrefix(r.PublishTopic, "$")) {
		err = fmt.Errorf("%w: %.100q is not a topic", ErrRoute, p.Topic)
	}
	if err != nil {
		return p, err
	}
	out := *m
	for i := range m.Attributes {
		a := &m.Attributes[i]
		if a.Kind != AttributeUser || a.Name != AttributeQoS && a.Name != AttributeRetain {
			continue
		}
		value := string(a.Value)
		switch {
		case strings.HasPrefix(a.Type, "Binary"):
			value = ""
		case a.Name == AttributeRetain && value == "1":
			value = "true"
		case a.Name == AttributeRetain && value == "0":
			value = "false"
		}
		switch {
		case a.Name == AttributeQoS && (value == "0" || value == "1" || value == "2"):
			p.Unreliable = value == "0"
		case a.Name == AttributeRetain && (value == "true" || value == "false"):
			p.Retain = value == "true"
		default:
			return p, fmt.Errorf("%w: the attribute %q is %.100q, but must be %s", ErrRoute, a.Name, a.Value, attributeValues(a.Name))
		}
		if value != "false" {
			out.Attributes = append(slices.Clip(out.Attributes), Attribute{Kind: AttributeProperty, Name: a.Name, Value: []byte(value)})
		}
	}
	p.Message = out
	return p, nil
}

func attributeValues(name string) string {
	if name == AttributeQoS {
		return "0, 1 or 2"
	}
	return "true, false, 1 or 0"
}

// expand replaces each placeholder in a topic template, such as {region} in "orders/{region}". The callback returns the
// text for a placeholder's name.
func expand(pattern string, value func(name string) (string, error)) (string, error) {
	var out strings.Builder
	for {
		before, rest, more := strings.Cut(pattern, "{")
		out.WriteString(before)
		if !more {
			return out.String(), nil
		}
		name, after, closed := strings.Cut(rest, "}")
		if !closed || name == "" {
			return "", fmt.Errorf("%w: topic template %.100q has an empty or unclosed placeholder", ErrRoute, pattern)
		}
		v, err := value(name)
		if err != nil {
			return "", err
		}
		out.WriteString(v)
		pattern = after
	}
}

// attributeLevel returns an attribute's value for insertion into a topic name. The value must be non-empty UTF-8 text
// that contains no '/', wildcard or NUL.
func attributeLevel(m *Message, name string) (string, error) {
	for i := range m.Attributes {
		a := &m.Attributes[i]
		switch {
		case a.Kind == AttributeSystem || a.Name != name:
			continue
		case strings.HasPrefix(a.Type, "Binary") || len(a.Value) == 0 || bytes.ContainsAny(a.Value, "/+#\x00") || !utf8.Valid(a.Value):
			return "", fmt.Errorf("%w: the attribute %.100q cannot be part of a topic", ErrRoute, name)
		}
		return string(a.Value), nil
	}
	return "", fmt.Errorf("%w: the message has no attribute %.100q, which the topic needs", ErrRoute, name)
}

// Check validates the routes of the named queue. Errors wrap ErrInvalidConfig.
func (r *Routes) Check(name string) error {
	bad := func(format string, args ...any) error {
		return fmt.Errorf("%w: %s", ErrInvalidConfig, fmt.Sprintf(format, args...))
	}
	switch {
	case r.Empty():
		return nil
	case len(r.CopyTo) > MaxCopyTo:
		return bad("too many copy destinations: %d, the maximum is %d", len(r.CopyTo), MaxCopyTo)
	case r.MoveTo != "" && r.PublishTopic != "":
		return bad("messages are moved to a queue or published to a topic, not both")
	case len(r.PublishTopic) > MaxPublishTopicBytes:
		return bad("the topic is %d bytes long, the maximum is %d", len(r.PublishTopic), MaxPublishTopicBytes)
	}
	targets := slices.Clone(r.CopyTo)
	if r.MoveTo != "" {
		targets = append(targets, r.MoveTo)
	}
	for i, to := range targets {
		switch {
		case to == name:
			return bad("queue %.100q cannot route to itself", name)
		case !validQueueName(to):
			return bad("route destination %.100q is not a valid queue name", to)
		case slices.Contains(targets[:i], to):
			return bad("duplicate route to %.100q", to)
		}
	}
	if r.PublishTopic == "" {
		return nil
	}
	topic, err := expand(r.PublishTopic, func(string) (string, error) { return "x", nil })
	if err != nil || match.CheckTopic(topic) != nil {
		return bad("%.100q is not a valid topic or {attribute} template", r.PublishTopic)
	}
	return nil
}

// router follows the routes for one message.
type router struct {
	engine  *Engine
	parts   *queueOpsList
	fan     *fanout // creates the copies of this one message
	op      int32
	visited []*queue
}

// route follows the routes for a message sent to q, adds the resulting operations to the list, and returns
// the message ID.
func (e *Engine) route(l *queueOpsList, q *queue, m *Message, op int32) (MessageID, error) {
	if err := checkMessage(m, q.config()); err != nil {
		return MessageID{}, fmt.Errorf("queue %q: %w", q.name, err)
	}
	f := e.newFanout([]Message{*m}, q.name)
	r := &router{engine: e, parts: l, fan: f, op: op}
	return f.msgs[0].ID, r.follow(q, true)
}

// follow applies the routes of q to the message. The main argument is true if the original message is being routed, and
// false if it is a copy made by a CopyTo route.
func (r *router) follow(q *queue, main bool) error {
	r.visited = append(r.visited, q)
	cfg := q.config()
	// A message that q only forwards still counts as a publish to q, so it restarts q's idle period.
	if cfg.IdleExpiry > 0 || q.shared.Load().UsedUntil != 0 {
		q.mu.Lock()
		q.use.published(q, nil)
		q.mu.Unlock()
	}
	for _, name := range cfg.Routes.CopyTo {
		to, err := r.next(name, true)
		if err == nil && to != nil {
			err = r.follow(to, false)
		}
		if err != nil {
			return err
		}
	}
	if cfg.Routes.PublishTopic != "" {
		if shard := r.engine.shard; shard != HomeShard {
			return wrongShard(q, shard, HomeShard) // this shard has no bindings, so the message would be lost
		}
		return r.publish(&cfg.Routes)
	}
	if cfg.Routes.MoveTo != "" {
		if to, err := r.next(cfg.Routes.MoveTo, false); err != nil || to != nil {
			if err == nil {
				err = r.follow(to, main)
			}
			return err
		}
	}
	return r.put(q, cfg, main)
}

// next returns the named queue, which is the destination of a route. It returns nil if the route must be skipped; see
// Routes for the reasons.
func (r *router) next(name string, isCopy bool) (*queue, error) {
	q, err := r.engine.queue(name)
	switch {
	case err != nil && err != ErrNoQueue:
		return nil, err
	case err == nil && slices.Contains(r.visited, q):
		return nil, nil
	case err == nil && len(r.visited) < maxRouteQueues:
		if !q.isDeleted() && q.memory == nil {
			return q, nil
		}
	}
	r.engine.refused[refusedNoQueue].Add(1)
	if isCopy {
		r.engine.discards.Add(discard.NoQueue, name, 1)
	}
	return nil, nil
}

// publish adds a copy of the message for each queue that is bound to the topic in Routes.PublishTopic.
func (r *router) publish(routes *Routes) error {
	to, err := routes.ToTopic(&r.fan.msgs[0])
	if err != nil {
		return err
	}
	p := TopicPublish{Topic: to.Topic, Messages: []Message{to.Message}, Retain: to.Retain, Unreliable: to.Unreliable}
	if r.engine.events.reserved(p.Topic) {
		return fmt.Errorf("%w: the topic %.100q is reserved", ErrRoute, p.Topic)
	}
	f, err := r.engine.addCopies(r.parts, &p, noOp)
	if err == nil && f.retainsNow() {
		r.parts.retain = append(r.parts.retain, f)
	}
	return err
}

// noOp is a value of pendingMessage.op, which is normally an index into the results returned to the publisher. It marks
// a copy made by a route. Such a copy has no result of its own.
const noOp = -1 << 20

// put adds the message to q.
func (r *router) put(q *queue, cfg *QueueConfig, main bool) error {
	d := r.fan.copyFor(0, cfg)
	if e := r.engine; cfg.Kind == KindFIFO && e.currentRouter() != nil {
		if owner := e.placement(q.shared.Load()).shardOfHash(d.lane.N); owner != e.shard {
			return wrongShard(q, e.shard, owner) // the message group would have consumers on two shards
		}
	}
	if main {
		if q != r.visited[0] && d.tooLarge(cfg) {
			return fmt.Errorf("queue %q: %w", q.name, ErrTooLarge)
		}
		d.copy, d.op = false, r.op
	} else {
		d.op, d.sourceOp = noOp, r.op+1
	}
	p := r.parts.of(q)
	p.pending = append(p.pending, d)
	p.routed = true
	return r.parts.count(len(d.rec))
}

// publishRouted follows the routes of q and adds msgs to the open commit batch, once for each destination. It returns
// the commit to wait for. The optional async callback runs when that commit completes.
func (e *Engine) publishRouted(c *Client, q *queue, msgs []Message, async func([]Published, error)) ([]pendingMessage, *commit, error) {
	if q.isDeleted() {
		return nil, nil, ErrNoQueue
	}
	defer e.retained.fence.enter().RUnlock()
	l := newQueueOpsList(c)
	out := make([]pendingMessage, len(msgs))
	for i := range msgs {
		var err error
		if out[i].id, err = e.route(&l, q, &msgs[i], int32(i)); err != nil {
			return nil, nil, err
		}
	}
	done, err := e.commitOps(c, l.parts, l.retain, func(batch *commitBatch) {
		for i := range l.parts {
			for j := range l.parts[i].pending {
				if d := &l.parts[i].pending[j]; !d.copy {
					out[d.op] = *d
				}
			}
		}
		if async != nil {
			batch.onPublished(async, func() []Published { return appendPublished(nil, out) })
		}
	})
	if err == ErrNoQueue && len(l.parts) > 0 {
		// A destination queue is being deleted. Return errEvicted, so that the caller retries and follows the routes
		// again.
		err = errEvicted
	}
	return out, done, err
}

// skipDuplicateCopies extends deduplication to CopyTo routes. If a FIFO queue discarded a message as a duplicate, the
// copies of that message are discarded too.
func skipDuplicateCopies(parts []queueOps) {
	repeated := make(map[int32]bool)
	each := func(visit func(d *pendingMessage)) {
		for i := range parts {
			for j := range parts[i].pending {
				visit(&parts[i].pending[j])
			}
		}
	}
	each(func(d *pendingMessage) {
		if !d.copy && (d.original != nil || d.sameAs != nil) {
			repeated[d.op+1] = true
		}
	})
	each(func(d *pendingMessage) {
		if d.sourceOp != 0 && repeated[d.sourceOp] {
			d.skip = skipDuplicate
		}
	})
}

// TopicFilter returns a topic filter that matches every topic that the template r.PublishTopic can produce.
func (r *Routes) TopicFilter() string {
	const any = "\x00"
	levels, err := expand(r.PublishTopic, func(string) (string, error) { return any, nil })
	if err != nil {
		return "#"
	}
	all := strings.Split(levels, "/")
	for i := range all {
		if strings.Contains(all[i], any) {
			all[i] = "+"
		}
	}
	return strings.Join(all, "/")
}
