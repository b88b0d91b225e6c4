package destination

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/internal/bulk"
)

// topicBinding connects a topic subscription's queue to its topics.
type topicBinding struct {
	queue    string
	filters  []string
	selector *selector.Selector // selects which of the topic's messages are copied to the queue
	noLocal  bool               // skip the messages that this client publishes
	existing bool               // the durable subscription exists, and keeps its bindings
}

// Removing a subscription deletes its queue only if subscribing created the queue. To record that fact, the broker
// stores one of these markers in the Data field of the queue's binding.
const (
	freshMark   = "fresh"   // retained messages have not been copied into the queue yet
	createdMark = "created" // retained messages have been copied
)

func (c *Conn) bindings(t topicBinding, data []byte) (all []core.Binding) {
	for _, filter := range t.filters {
		b := core.Binding{Filter: filter, Queue: t.queue, Origin: c.server.options.Origin}
		b.Options.Data = data
		b.Options.Selector = t.selector.Text()
		if t.noLocal {
			b.Options.NoLocal = c.publisher
		}
		all = append(all, b)
	}
	return all
}

// bind creates or replaces the subscription's bindings.
func (c *Conn) bind(client *core.Client, t topicBinding, data []byte) error {
	for _, b := range c.bindings(t, data) {
		if err := client.Bind(c.conn.Context(), b); err != nil {
			return err
		}
	}
	return nil
}

// bindMemory binds the memory queue of a non-durable subscription, and copies the retained messages into it; see replay.
//
// Set owned if the filter is a temporary topic of this connection. The ACL does not apply to such a subscription.
func (c *Conn) bindMemory(t topicBinding, owned bool) (*lateReplay, error) {
	client := c.client
	if owned {
		client = c.server.client
	}
	if err := c.bind(client, t, nil); err != nil {
		return nil, err
	}
	return c.replay(client, t)
}

// bindStored creates and binds a subscription's stored queue, if necessary. An ordinary queue is created only with
// auto_create.
func (c *Conn) bindStored(t topicBinding, configure ConfigureFunc) error {
	ctx := c.conn.Context()
	durable := strings.HasPrefix(t.queue, DurablePrefix)
	if t.existing {
		return c.client.ResumeBindings(ctx, t.queue)
	}
	if durable || c.server.autoCreates() {
		created, err := c.declareBound(t, configure)
		if err != nil {
			return err
		}
		if created {
			return c.initStored(t)
		}
	}

	if durable {
		if err := c.client.ResumeBindings(ctx, t.queue); err != nil {
			return err
		}
	}
	bindings, err := c.client.Bindings(ctx, t.queue, "", core.MaxQueueBindings)
	if err != nil {
		return err
	}
	if durable {
		return c.rebindDurable(t, slices.DeleteFunc(bindings, addedByOperator), configure)
	}

	i := slices.IndexFunc(bindings, func(b core.Binding) bool { return b.Filter == t.filters[0] })
	if i < 0 {
		return c.bind(c.client, t, nil)
	}
	if !selector.SameTopicPattern(bindings[i].Options.Selector, t.selector.Text()) {
		return ErrPatternConflict
	}
	return c.renewBinding(t, bindings[i].Options.Data)
}

// rebindDurable binds the existing queue of a durable subscription, which has the given bindings.
//
// If a client reuses a durable subscription's name with a different topic, selector or noLocal option, the queue is
// deleted and created again, as JMS requires. That is refused while the subscription is active on this connection.
func (c *Conn) rebindDurable(t topicBinding, bindings []core.Binding, configure ConfigureFunc) error {
	if len(bindings) == 0 {
		return c.bind(c.client, t, nil)
	}

	global := strings.HasPrefix(t.queue, globalPrefix(c.user))
	i := slices.IndexFunc(bindings, func(b core.Binding) bool { return b.Filter == t.filters[0] })
	if i >= 0 && sameFilters(bindings, t.filters) {
		old := &bindings[i].Options
		hadNoLocal := old.NoLocal != ""
		keep := global || (sameSelector(old.Selector, t.selector.Text()) && t.noLocal == hadNoLocal)
		if keep {
			return c.renewBinding(t, old.Data)
		}
	}

	if !global && c.subscribesTo(t.queue) {
		return fmt.Errorf(
			"%w: the durable subscription has an active consumer with another topic, selector or noLocal option",
			ErrInUse)
	}
	if err := ignoreNoQueue(c.client.Delete(c.conn.Context(), t.queue)); err != nil {
		return err
	}
	if _, err := c.declareBound(t, configure); err != nil {
		return err
	}
	return c.initStored(t)
}

// renewBinding binds a stored queue again, given the data of its existing binding.
func (c *Conn) renewBinding(t topicBinding, data []byte) error {
	if string(data) == freshMark {
		return c.initStored(t) // a crash interrupted the creation of this subscription, so finish it
	}
	return c.bind(c.client, t, data)
}

// addedByOperator reports whether a binding is not among those that define a durable subscription.
func addedByOperator(b core.Binding) bool {
	return b.Origin == core.OriginAdmin || b.Origin == core.OriginCore
}

// sameFilters reports whether the bindings have exactly the given filters, in any order.
func sameFilters(bindings []core.Binding, filters []string) bool {
	unlisted := func(b core.Binding) bool { return !slices.Contains(filters, b.Filter) }
	return len(bindings) == len(filters) && !slices.ContainsFunc(bindings, unlisted)
}

// sameSelector reports whether two selector texts differ at most in their use of strict mode. A client can then resume
// a durable subscription through another frontend without losing its messages.
func sameSelector(a, b string) bool {
	strict := func(text string) string {
		if s, err := selector.ParseStrict(text); err == nil {
			return s.Text()
		}
		return text
	}
	return a == b || strict(a) == b || a == strict(b)
}

func (c *Conn) declareBound(t topicBinding, configure ConfigureFunc) (created bool, err error) {
	cfg, err := c.prepareQueue(t.queue, true, configure)
	if err != nil {
		return false, err
	}
	return c.declare(t.queue, cfg, c.bindings(t, []byte(freshMark))...)
}

// initStored copies retained messages into a new subscription's stored queue. It then marks the binding, so that the
// messages are not copied again when the client resumes the subscription.
func (c *Conn) initStored(t topicBinding) error {
	late, err := c.replay(c.client, t)
	if err != nil {
		return err
	}
	if late != nil {
		defer late.close()
		late.stored = true
		if err := late.run(c.conn.Context()); err != nil {
			return err
		}
	}
	return c.bind(c.client, t, []byte(createdMark))
}

// unbind removes a binding that bindStored added to an ordinary queue. It also deletes the queue if bindStored
// created the queue and there are no other bindings.
func (c *Conn) unbind(queue, filter string) error {
	ctx := c.conn.Context()
	bindings, err := c.client.Bindings(ctx, queue, "", core.MaxQueueBindings)
	if err != nil {
		return err
	}
	mark := ""
	if len(bindings) == 1 && bindings[0].Filter == filter {
		mark = string(bindings[0].Options.Data)
	}
	if mark == createdMark || mark == freshMark {
		return c.client.Delete(ctx, queue)
	}
	if err = c.client.Unbind(ctx, filter, queue); errors.Is(err, core.ErrNoBinding) {
		return nil
	}
	return err
}

// DurableQueue returns the name of the queue behind a durable subscription of this client. The caller may hold the
// connection's lock.
func (c *Conn) DurableQueue(name string) string {
	return DurablePrefix + c.clientKey + "/" + escapeName(name)
}

func globalPrefix(user string) string { return DurablePrefix + userScope(user) + noClientID + "/" }

// globalQueue returns the name of the queue behind a user's durable subscription that belongs to a topic filter or
// routing pattern. Different arguments give different names.
func globalQueue(user, filter, name string) string {
	return globalPrefix(user) + escapeName(TopicName(filter).Text) + "/" + escapeName(name)
}

// DeleteDurable deletes a durable subscription of this client with its messages. It returns [ErrInUse] if the
// subscription is active on this connection, and [ErrNotFound] if the subscription does not exist.
func (c *Conn) DeleteDurable(name string) error {
	queue, err := c.ownDurable(name, false)
	if err == nil {
		err = c.client.Delete(c.conn.Context(), queue)
	}
	if isNoQueue(err) {
		return fmt.Errorf("%w: there is no durable subscription %.200q", ErrNotFound, name)
	}
	return err
}

// ownDurable returns the queue of a durable subscription of this client. Unless shared is set, it fails if the
// subscription is active on this connection.
func (c *Conn) ownDurable(name string, shared bool) (string, error) {
	queue := c.DurableQueue(name)
	switch {
	case c.clientID == "":
		return "", fmt.Errorf("%w: a durable subscription needs a client ID", ErrClientID)
	case !shared && c.subscribesTo(queue):
		return "", fmt.Errorf("%w: the durable subscription %.200q has an active consumer", ErrInUse, name)
	}
	return queue, c.requireClientID()
}

// replayBatch is how many retained messages are copied into a new subscription's queue at once. A batch also ends when it
// exceeds budget.SmallBytes.
const replayBatch = 64

// replay copies the matching retained messages into the subscription's queue. It returns the large ones for which there
// is no memory now, or nil. The caller must close the result.
func (c *Conn) replay(client *core.Client, t topicBinding) (*lateReplay, error) {
	late := &lateReplay{conn: c, client: client, queue: t.queue}
	for i := range t.filters {
		if err := c.replayFilter(client, t, i, late); err != nil {
			late.close()
			return nil, err
		}
	}
	if len(late.copies) == 0 {
		return nil, nil
	}
	return late, nil
}

// replayFilter copies the retained messages that match the filter at index i, and no filter before it. For an
// advisory topic, it adds the advisories about what already exists.
func (c *Conn) replayFilter(client *core.Client, t topicBinding, i int, late *lateReplay) (err error) {
	ctx := c.conn.Context()
	reserved := 0
	var batch []core.Message

	// Both functions leave their error in err. After an error, flush only releases the batch's memory.
	flush := func() {
		if err == nil && len(batch) > 0 {
			_, err = c.client.Publish(ctx, t.queue, batch, nil)
		}
		c.conn.Account.Add(-reserved)
		c.conn.Account.Charge(budget.Replay, -reserved)
		batch = nil
		reserved = 0
	}
	visit := func(topic string, m *core.Stored, retained bool) bool {
		if slices.ContainsFunc(t.filters[:i], func(filter string) bool { return match.Matches(filter, topic) }) {
			return true
		}
		var selected bool
		selected, err = m.Selected(t.selector, 0)
		if !selected {
			return err == nil
		}

		size := push.CopyBytes(m)
		if retained && size > budget.SmallBytes && !c.conn.Account.MayPrefetch(budget.Replay, 2*size) {
			err = late.add(topic, m.ID, size)
			return err == nil
		}
		if err = c.conn.Account.Reserve(ctx, size); err != nil {
			return false
		}
		c.conn.Account.Charge(budget.Replay, size) // publishing makes a second copy
		batch = append(batch, copyRetained(t.queue, topic, m))
		reserved += size
		if len(batch) == replayBatch || reserved > budget.SmallBytes {
			flush()
		}
		return err == nil
	}

	readErr := client.Retained().Visit(ctx, t.filters[i], "", func(topic string, m *core.Stored) bool {
		return visit(topic, m, true)
	})
	if err == nil && readErr == nil {
		readErr = c.visitExisting(t.queue, t.filters[i], func(topic string, m *core.Stored) error {
			visit(topic, m, false)
			return err
		})
	}
	err = cmp.Or(err, readErr)
	flush()
	return err
}

// copyRetained returns a copy of a retained message that can be published to a queue. For a FIFO queue, it fills in the
// required message group and deduplication ID if they are missing.
func copyRetained(queue, topic string, m *core.Stored) core.Message {
	out := core.Message{
		Body:        bulk.Clone(m.Body),
		Topic:       topic,
		Priority:    message.PriorityOf(m.Priority),
		Origin:      m.Origin,
		Internal:    true,
		Group:       string(m.Group),
		ContentType: string(m.ContentType),
		ExpiresAt:   m.ExpiresAt,
	}
	if out.Group != "" || strings.HasSuffix(queue, ".fifo") {
		out.Group = cmp.Or(out.Group, topic[:min(len(topic), 128)])
		out.DedupID = core.NewMessageID().String()
	}
	m.Attributes(func(a core.Attribute) bool {
		a.Value = slices.Clone(a.Value)
		out.Attributes = append(out.Attributes, a)
		return true
	})
	return out
}
