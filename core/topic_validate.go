package core

import (
	"errors"
	"slices"

	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/quota"
)

// validateCopies lets each [Validator] check the copies that queues would get if msgs were published to p.Topic now. A
// rejection is an [InterceptError].
//
// It runs before the publish is acknowledged, even if the copies are made later, so a rejection never discards a message.
func (c *Client) validateCopies(p TopicPublish, msgs []Message) error {
	if p.Topic == "" || len(c.engine.hooks.validators) == 0 || c.engine.shard != HomeShard {
		return nil
	}
	l := newOpsList(c)
	defer l.end()
	return l.retry(func() error { return l.validateCopies(p, msgs) })
}

// validateCopies is one attempt of Client.validateCopies.
func (l *queueOpsList) validateCopies(p TopicPublish, msgs []Message) error {
	e := l.publisher.engine
	if len(e.hooks.validators) == 0 || countExternal(msgs) == 0 || match.CheckTopic(p.Topic) != nil {
		return nil
	}
	if err := e.openService(p.Topic); err != nil {
		return err
	}
	if err := e.bindings.awaitLoaded(); err != nil {
		return err
	}

	p.Messages = nil // the publish itself counts the denied copies
	// A user who may only read the topic must not be able to make its publishes fail.
	bindings := slices.DeleteFunc(e.matchingBindings(nil, &p, nil), func(b *binding) bool {
		return b.describesTopic() || e.names.reservedQueue(b.Queue) || b.feedsLink() || !b.mayBlock(e, p.Topic) ||
			!e.hooks.stricter(b.Queue, Target{Topic: p.Topic}) || !b.authorized(e, &p)
	})
	if len(bindings) == 0 {
		return nil
	}

	p.Messages = msgs
	f, err := e.topicFanout(l.publisher, &p)
	if err != nil {
		return err
	}
	for i := range msgs {
		clearsRetained := p.Retain && i == len(msgs)-1 && len(msgs[i].Body) == 0
		if msgs[i].Internal || clearsRetained {
			continue
		}
		err := f.validate(l, bindings, i)
		if errors.Is(err, ErrRejected) {
			return &InterceptError{Index: i, Err: err}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// validate checks each binding's copy of message i.
func (f *fanout) validate(l *queueOpsList, bindings []*binding, i int) error {
	e := f.engine
	offer := Offer{Message: &f.msgs[i], At: f.base[i].at, list: l}
	passed := Target{Topic: f.publish.Topic} // accepts the message as it was published
	for _, b := range bindings {
		if b.subscribed == nil && !e.hooks.stricter(b.Queue, passed) {
			continue
		}
		m, steps := f.previewCopy(b, i, &offer)
		if offer.err != nil {
			return offer.err
		}
		work := quota.FanoutWeight(false, steps) + int64(len(offer.Message.Body)/encodedBytesPerWork)
		if err := l.chargeWork(work); err != nil {
			return err
		}
		if m == nil {
			continue
		}
		to := &Target{Queue: b.Queue}
		if err := l.publisher.runInterceptors(e.life.Hooks, e.hooks.validators, to, new(*m)); err != nil {
			return err
		}
		if b.subscribed == nil {
			passed = Target{Queue: b.Queue}
		}
	}
	return nil
}

// previewCopy returns what b's queue would get of message i, or nil, and the work of b's filter. If the filter is too costly
// to finish, it returns the message itself.
func (f *fanout) previewCopy(b *binding, i int, o *Offer) (_ *Message, steps int) {
	switch {
	case b.subscribed != nil:
		steps = b.subscribed.Cost + message.ExtraSteps(int(f.base[i].counted))
		o.Steps = steps
		made := b.subscribed.Copy(o)
		if o.Steps < 0 {
			break
		}
		if made.Message == nil || made.Undeliverable != nil {
			return nil, steps - o.Steps
		}
		m := *made.Message
		m.Body = made.Insertion.Apply(m.Body)
		return &m, steps - o.Steps
	case b.sel != nil:
		env := f.env(i)
		steps = b.sel.Cost() + env.ExtraSteps()
		env.Steps = steps
		if !env.Match(b.sel) && env.Steps >= 0 {
			return nil, steps - env.Steps
		}
		steps -= env.Steps
	}
	return o.Message, steps
}
