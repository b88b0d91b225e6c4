package bridge

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/internal/wait"
)

// MQTT acknowledges messages in order, so one that cannot be published would stop all links of its connection. An incoming
// topic link therefore parks it in a queue. All of the link's later messages follow it through that queue, until the queue
// is empty again. An outgoing flow publishes them, with this broker as its target. The link's dead letters are redriven to
// the same queue.

// parkingQueue returns the name of an incoming topic link's queue, which is created on demand. It is "" for other links.
func (l *link) parkingQueue() string {
	if l.Topic == "" || !l.incoming() {
		return ""
	}
	return l.qualifiedName() + incomingSuffix
}

// parked returns the number of messages in the parking queue.
func (l *link) parked(ctx context.Context) (int64, error) {
	stats, err := l.client.Stats(ctx, l.parkingQueue())
	if errors.Is(err, core.ErrNoQueue) {
		return 0, nil
	}
	return stats.Messages, err
}

// park stores messages in the parking queue.
func (l *link) park(ctx context.Context, batch []driver.Incoming) error {
	if err := l.declare(ctx, l.parkingQueue()); err != nil {
		return err
	}
	messages := make([]core.Message, len(batch))
	for i := range batch {
		messages[i] = topicMessage(&batch[i])
		messages[i].Internal = true // interceptors run when it is published
		if batch[i].Replayed {
			messages[i].DedupID = copyMark
		}
	}
	_, err := l.client.Publish(ctx, l.parkingQueue(), messages, nil)
	wait.Signal(l.parkedSome)
	return err
}

// topicMessage returns an incoming message in the form that waits in a queue until it is published to its topic.
func topicMessage(in *driver.Incoming) core.Message {
	m := in.Message
	m.Topic = in.Topic
	// The queue stores only the message, so its properties must say how to publish it.
	m.Downgrade(in.Unreliable, in.Retain)
	if in.Retain && !slices.ContainsFunc(m.Attributes, asksToRetain) {
		m.Attributes = append(slices.Clip(m.Attributes), retainAttribute())
	}
	return m
}

// asksToRetain reports whether an attribute is the property with which an MQTT or STOMP client retains a message.
func asksToRetain(a core.Attribute) bool {
	named := a.Name == message.PropertyRetain || a.Name == "retain"
	return a.Kind == core.AttributeProperty && named && string(a.Value) == "true"
}

// publishParked publishes the messages of the parking queue until ctx ends, whether or not the remote is connected.
func (l *link) publishParked(ctx context.Context) {
	f := &flow{link: l, queue: l.parkingQueue()}
	for ctx.Err() == nil {
		err := f.sendLocally(ctx)
		if errors.Is(err, core.ErrNoQueue) {
			l.status.unblock(f.queue)
		} else if ctx.Err() == nil {
			l.status.block(f.queue, err)
			f.retry.wait(ctx)
			continue
		}
		select {
		case <-l.parkedSome:
		case <-time.After(patternInterval):
		case <-ctx.Done():
		}
	}
}

// sendLocally runs the flow with this broker as its target, until something fails.
func (f *flow) sendLocally(ctx context.Context) error {
	ctx, fail := context.WithCancelCause(ctx)
	f.conn = &connection{Conn: localTarget{f.link}, fail: fail, account: f.openAccount(fail)}
	defer f.conn.account.Close()
	fail(f.send(ctx, fail))
	return context.Cause(ctx)
}

// localTarget is a [driver.Conn], and its only [driver.Sender]. It publishes to this broker's topics.
type localTarget struct{ link *link }

// Sender implements [driver.Conn].
func (t localTarget) Sender(context.Context, string, func(error)) (driver.Sender, error) {
	return t, nil
}

// Receiver implements [driver.Conn].
func (localTarget) Receiver(context.Context, driver.ReceiverOptions, func(error)) (driver.Receiver, error) {
	return nil, errors.ErrUnsupported
}

// Close implements [driver.Conn] and [driver.Sender].
func (localTarget) Close() {}

// Send implements [driver.Sender]. No message overtakes a refused one of its topic.
func (t localTarget) Send(batch []*driver.Outgoing) error {
	if slices.ContainsFunc(batch, t.retains) && t.retain(batch...) == nil {
		return nil
	}
	refused := map[string]error{}
	for _, m := range batch {
		topic := string(m.Topic)
		done := m.Done
		err := refused[topic]
		if err == nil && t.retains(m) {
			err = t.retain(m)
		} else if err == nil {
			err = t.link.client.PublishTopicAsync(topicPublish(t.unpark(m)),
				func(_ []core.TopicResult, err error) { done(err) })
		}
		switch {
		case err == nil:
		case permanent(err):
			done(driver.Poison("%v", err))
		default:
			refused[topic] = err
			done(fmt.Errorf("%w: store a message: %v", driver.ErrDestination, err))
		}
	}
	return nil
}

// retain publishes messages together with their agreements. If it succeeds, it has confirmed them.
func (t localTarget) retain(batch ...*driver.Outgoing) error {
	messages := make([]driver.Incoming, len(batch))
	for i, m := range batch {
		messages[i] = *t.unpark(m)
	}
	if _, err := t.link.session.agreements.publish(context.Background(), t.link, messages); err != nil {
		return err
	}
	for _, m := range batch {
		m.Done(nil)
	}
	return nil
}

// retains reports whether a parked message is to be retained. A redriven one is not, because its topic may have a newer value.
func (t localTarget) retains(m *driver.Outgoing) bool {
	for a := range m.AttributeViews {
		if t.link.isCause(a) {
			return false
		}
	}
	return m.Retain()
}

// isCause reports whether an attribute is the one that this link adds to its dead letters.
func (l *link) isCause(a core.Attribute) bool {
	return a.Name == message.HeaderFailureCause &&
		bytes.HasPrefix(a.Value, []byte(causePrefix+l.remote.Name+"/"+l.Name+":"))
}

// unpark is the inverse of topicMessage.
func (t localTarget) unpark(s *driver.Outgoing) *driver.Incoming {
	in := &driver.Incoming{
		Topic:      string(s.Topic),
		Retain:     t.retains(s),
		Unreliable: s.QoS() == 0,
		Replayed:   isCopy(s),
		ParkedAt:   s.EnqueuedAt,
	}
	in.Message = core.Message{
		ID:          s.ID,
		Body:        s.Body,
		Group:       string(s.Group),
		ContentType: string(s.ContentType),
		Priority:    message.PriorityOf(s.Priority),
		ExpiresAt:   s.ExpiresAt,
		Origin:      s.Origin,
	}
	for a := range s.Attributes {
		if !t.link.isCause(a) {
			in.Message.Attributes = append(in.Message.Attributes, a)
		}
	}
	in.Message.Downgrade(false, in.Retain)
	return in
}
