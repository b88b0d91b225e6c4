package core_test

import (
	"bytes"
	"maps"
	"slices"

	"pgregory.net/rapid"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// mRetained models a retained message.
type mRetained struct {
	id      core.MessageID
	expires int64
}

func (r *modelRun) filter(t *rapid.T) string {
	return rapid.SampledFrom([]string{"t/0", "t/+", "t/#", "#"}).Draw(t, "filter")
}

func (r *modelRun) opBind(t *rapid.T) {
	q := r.queue(t)
	b := core.Binding{Filter: r.filter(t), Queue: q.name}
	var sel *mSelector
	if rapid.Bool().Draw(t, "selects") {
		sel = rapid.SampledFrom(selectors()).Draw(t, "selector")
		b.Options.Selector = sel.text
	}
	err := r.n.client.Bind(r.t.Context(), b)
	if !q.exists {
		r.wantErr("bind", err, core.ErrNoQueue)
		return
	}
	r.wantErr("bind", err, nil)
	r.note("  %s bound to %s, %q", q.name, b.Filter, b.Options.Selector)
	if q.bound == nil {
		q.bound = make(map[string]*mSelector)
	}
	q.bound[b.Filter] = sel
}

// opBindAll binds every queue to the same topic filter, to exercise shared bodies. The engine shares a large body
// between queues only when a publish reaches enough of them.
func (r *modelRun) opBindAll(t *rapid.T) {
	filter := r.filter(t)
	for _, q := range r.queues {
		if !q.exists {
			continue
		}
		r.wantErr("bind", r.n.client.Bind(r.t.Context(), core.Binding{Filter: filter, Queue: q.name}), nil)
		if q.bound == nil {
			q.bound = make(map[string]*mSelector)
		}
		q.bound[filter] = nil
	}
}

func (r *modelRun) opUnbind(t *rapid.T) {
	q, filter := r.queue(t), r.filter(t)
	want := error(nil)
	if _, ok := q.bound[filter]; !ok {
		want = core.ErrNoBinding
	}
	if !q.exists {
		want = core.ErrNoQueue
	}
	r.wantErr("unbind", r.n.client.Unbind(r.t.Context(), filter, q.name), want)
	delete(q.bound, filter)
}

// wants reports whether any of q's bindings matches the message.
func (q *mQueue) wants(topic string, m *core.Message) bool {
	for filter, sel := range q.bound {
		if match.Matches(filter, topic) && sel.selects(&mMessage{group: m.Group, priority: m.Priority.Level()}) {
			return true
		}
	}
	return false
}

func (r *modelRun) opPublish(t *rapid.T) {
	r.verify()
	p := core.TopicPublish{Topic: rapid.SampledFrom([]string{"t", "t/0", "t/1"}).Draw(t, "topic"), Retain: rapid.IntRange(0, 3).Draw(t, "retain") == 0}
	p.SkipFull = true
	p.Messages = r.messages(t, r.queues[0])
	for i := range p.Messages {
		m := &p.Messages[i]
		m.ID = core.NewMessageID()
		m.Delay = min(m.Delay, 0) // remove any delay; topic_delay_test.go tests delayed publishes
		if n := rapid.SampledFrom([]int{0, 0, 511, 512, 512, 1500}).Draw(t, "body bytes"); len(m.Body) < n {
			m.Body = append(m.Body, bytes.Repeat([]byte("."), n-len(m.Body))...)
		}
		if m.Group == "" {
			m.Group = "x"
		}
		// Set a deduplication ID. Otherwise the engine would generate one, which the model cannot predict.
		if m.DedupID == "" {
			m.DedupID = "9"
		}
	}
	want := make([]core.TopicResult, len(p.Messages))
	stored := make(map[*mQueue][]int)
	for _, q := range r.queues {
		if !q.exists {
			continue
		}
		if q.fifo() && q.cfg().MaxMessages > 0 && q.cfg().Overflow == settings.OverflowDropOldest {
			// Skip this publish. The model learns a copy's deduplication ID by peeking at the copy, but q could drop
			// the copy before that.
			return
		}
		stored[q] = r.copies(q, &p, want)
	}
	got, err := r.n.client.PublishTopic(r.t.Context(), p, nil)
	r.wantErr("publish", err, nil)
	if !slices.Equal(got, want) {
		r.failf("publish to topic %s returned %+v, want %+v", p.Topic, got, want)
	}
	now := r.now()
	if last := &p.Messages[len(p.Messages)-1]; p.Retain {
		mark := core.Attribute{Kind: core.AttributeProperty, Name: message.PropertyRetain, Value: []byte("true")}
		last.Attributes = append(last.Attributes, mark)
		k := mRetained{id: last.ID}
		if last.TTL > 0 {
			k.expires = now + last.TTL.Milliseconds()
		}
		r.retained[p.Topic] = k
	}
	for _, q := range r.queues {
		r.takeCopies(q, &p, stored[q], now)
	}
}

// copies predicts which messages in p will be stored in queue q, and returns their indexes.
//
// It also updates count[i], the expected result of publishing message i. It increments Matched if q accepts the
// message, or Full if q has no room for it.
func (r *modelRun) copies(q *mQueue, p *core.TopicPublish, count []core.TopicResult) (stored []int) {
	seen := make(map[string]bool)
	for i := range p.Messages {
		m := &p.Messages[i]
		if !q.wants(p.Topic, m) {
			continue
		}
		if q.fifo() {
			key := dedupKeyOf(q.cfg().DedupScope, m)
			if _, known := q.original(m, r.now()); known || seen[key] {
				count[i].Matched++
				continue
			}
			seen[key] = true
		}
		if c := q.cfg(); c.Overflow == settings.OverflowReject && c.MaxMessages > 0 && int64(len(q.msgs)+len(stored)) >= c.MaxMessages {
			count[i].Full++
			continue
		}
		stored = append(stored, i)
		count[i].Matched++
	}
	return stored
}

// takeCopies adds to the model the messages that a topic publish stored in q. A publish does not return sequence
// numbers, so takeCopies finds them with Peek.
func (r *modelRun) takeCopies(q *mQueue, p *core.TopicPublish, stored []int, now int64) {
	if len(stored) == 0 {
		return
	}
	at := make(map[core.MessageID]core.Seq)
	for _, shown := range r.peekAll(q) {
		if q.bySeq(shown.Seq) == nil {
			at[shown.ID] = shown.Seq
		}
	}
	for _, i := range stored {
		m := &p.Messages[i]
		seq := at[m.ID]
		switch {
		case seq != 0:
			r.add(q, m, core.Published{ID: m.ID, Seq: seq}, now)
		case q.cfg().Overflow != settings.OverflowDropOldest && q.cfg().Retention == 0:
			r.failf("queue %s is bound to the topic but did not get a copy of message %s", q.name, m.Body)
		}
	}
}

// checkTopics compares bindings and retained messages with the model.
func (r *modelRun) checkTopics() {
	for _, q := range r.queues {
		if !q.exists {
			continue
		}
		got, err := r.n.client.Bindings(r.t.Context(), q.name, "", 100)
		if err != nil || len(got) != len(q.bound) {
			r.failf("Bindings(%s) returned %v, error %v; want %v", q.name, got, err, q.bound)
		}
		for _, b := range got {
			sel, ok := q.bound[b.Filter]
			if text := b.Options.Selector; !ok || sel == nil && text != "" || sel != nil && sel.text != text {
				r.failf("queue %s has binding %+v, which differs from the model", q.name, b)
			}
		}
	}
	left, now := maps.Clone(r.retained), r.now()
	err := r.n.client.Retained().Visit(r.t.Context(), "#", "", func(topic string, m *core.Stored) bool {
		if k := left[topic]; k.id != m.ID || k.expires != 0 && k.expires <= now {
			r.failf("topic %s has retained message %s, want %+v unless it has expired; the time is now %d", topic, m.Body, k, now)
		}
		delete(left, topic)
		return true
	})
	for topic, k := range left {
		if err != nil || k.expires == 0 || k.expires > now {
			r.failf("%s has no retained message, want %+v: %v", topic, k, err)
		}
	}
}
