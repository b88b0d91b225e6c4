package core

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/retained"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// markRetained makes Stored.Retain true for the copies of m, so that bridges and subscribers can tell that it was retained.
// It fails if the attributes leave no room for the mark.
func markRetained(m *Message) error {
	marked := false
	for _, a := range m.Attributes {
		isMark := a.Name == message.PropertyRetain || a.Name == "retain"
		if a.Kind == AttributeProperty && isMark {
			marked = string(a.Value) == "true"
		}
	}
	if marked {
		return nil
	}
	mark := Attribute{Kind: AttributeProperty, Name: message.PropertyRetain, Value: []byte("true")}
	m.Attributes = append(slices.Clip(m.Attributes), mark)
	if err := checkMessage(m, &settings.QueueConfig{}); err != nil {
		return fmt.Errorf("%w, including one that marks a retained message", err)
	}
	return nil
}

// retainsNow reports whether the publish sets the topic's retained message immediately. A delayed message is retained
// only when its delay ends.
func (f *fanout) retainsNow() bool {
	return f.publish.Retain && (len(f.msgs) == 0 || f.msgs[len(f.msgs)-1].Delay <= 0)
}

// loadRetainedUsage waits until the quotas of the users who retain messages can be checked. Call it without locks.
func (l *queueOpsList) loadRetainedUsage() error {
	for _, f := range l.retain {
		if by := &f.publish.by.principal; !by.Broker {
			if err := f.engine.retained.LoadUsage(by.Name); err != nil {
				return err
			}
		}
	}
	return nil
}

// admitRetained checks the conditions of the topic publishes, and charges for their retained messages.
func (l *queueOpsList) admitRetained(batch *commit.Batch, updates []retained.Update) error {
	if slices.ContainsFunc(l.watches, (*retained.Watch).Changed) {
		return ErrSuperseded
	}
	c := l.publisher
	err := c.engine.retained.Admit(batch, updates)
	if errors.Is(err, budget.ErrSpaceShare) || errors.Is(err, budget.ErrMemoryShare) { // a quota is the operator's choice
		c.engine.noteRetainedRefusal(c.principal.Name, updates, err)
	}
	return err
}

// appendRetained appends the operation's updates of retained messages. Call it after check.
func (l *queueOpsList) appendRetained(updates []retained.Update) []retained.Update {
	updates = slices.Grow(updates, len(l.retain))
	for _, f := range l.retain {
		if len(f.msgs) == 0 || f.isDuplicate(len(f.msgs)-1) {
			continue
		}
		p := f.publish
		updates = append(updates, retained.Update{
			Topic:       p.Topic,
			Record:      f.retainedRecord(),
			User:        p.by.principal.Name,
			Exempt:      p.by.principal.Broker,
			Optional:    p.by != l.publisher, // see Tx.PublishTopicAs
			Conditional: p.watch != nil,
		})
	}
	return updates
}

// retainedRecord returns the message to retain, or nil if the publish clears the topic's retained message.
func (f *fanout) retainedRecord() []byte {
	if last := len(f.msgs) - 1; len(f.msgs[last].Body) > 0 {
		return f.base[last].rec
	}
	return nil
}

// retainedBytes estimates how much retaining adds to a Change. The topic is in the keys of the message and of its
// publisher.
func (f *fanout) retainedBytes() int {
	if len(f.msgs) == 0 {
		return 0
	}
	return len(f.retainedRecord()) + 2*(editOverhead+len(f.publish.Topic))
}

// DeleteRetained durably deletes the retained messages of the given topics in one commit, and counts them as purged.
// Unlike a publish with an empty body, it sends nothing to subscribers, so a full disk never refuses it. It is meant for
// the operator, so the ACL does not apply. Only the home shard has retained messages.
func (e *Engine) DeleteRetained(ctx context.Context, topics []string) error {
	if err := cmp.Or(e.life.CheckServing(), e.suspended()); err != nil || len(topics) == 0 {
		return err
	}
	done, err := e.retained.Delete(topics)
	if err != nil {
		return err
	}
	e.discards.AddRequested(discard.Purged, topics[0], int64(len(topics)))
	return done.Await(ctx)
}
