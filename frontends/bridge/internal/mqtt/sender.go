package mqtt

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/eclipse/paho.golang/packets"
	"golang.org/x/sync/semaphore"

	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
)

// quota limits a connection's unconfirmed QoS 1 messages to the remote's Receive Maximum.
type quota struct {
	*semaphore.Weighted
	size int64
}

func newQuota(size int) *quota { return &quota{semaphore.NewWeighted(int64(size)), int64(size)} }

// sender implements [driver.Sender].
type sender struct {
	conn *conn
	ctx  context.Context

	mu     sync.Mutex
	closed bool
}

// Sender implements [driver.Conn].
func (c *conn) Sender(ctx context.Context, _ string, _ func(error)) (driver.Sender, error) {
	return &sender{conn: c, ctx: ctx}, nil
}

// Send implements [driver.Sender].
func (s *sender) Send(batch []*driver.Outgoing) error {
	for _, m := range batch {
		p, err := s.conn.packet(m)
		if err != nil {
			m.Done(err)
			continue
		}
		p.Retain = p.Retain && !m.Superseded
		if p.Properties.ResponseTopic != "" && m.ReplyTopic != "" && validText(m.ReplyTopic) {
			p.Properties.ResponseTopic = m.ReplyTopic
		}
		if m.AtMostOnce {
			err = s.sendAtMostOnce(m, p)
		} else {
			err = s.sendAtLeastOnce(m, p)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// sendAtMostOnce confirms a retained message only once the remote has read it, because the link then counts on the remote
// to have that value.
func (s *sender) sendAtMostOnce(m *driver.Outgoing, p *packets.Publish) error {
	p.QoS = 0
	if err := s.conn.publish(p); err != nil {
		return err
	}
	if p.Retain {
		s.conn.afterRoundTrip(func() { s.finish(m, nil) })
	} else {
		m.Done(nil)
	}
	return nil
}

func (s *sender) sendAtLeastOnce(m *driver.Outgoing, p *packets.Publish) error {
	c := s.conn
	suspects := &s.conn.dialer.suspects
	if qos := c.limits.MaximumQOS; qos != nil && *qos == 0 {
		return errors.New("the remote does not support QoS 1, so it cannot confirm messages; set qos: 0 on the link")
	}
	key := suspectKey{m.ID, m.To}
	if suspects.needsTrial(key, time.Now()) {
		suspects.trialEnded(key, c.refusesOnTrial(s.ctx, *p, suspects.wasHeld(key)), time.Now())
	}
	alone, err := suspects.check(key, time.Now())
	if err != nil {
		m.Done(err)
		return nil
	}
	share := int64(1)
	if alone {
		share = c.quota.size
	}
	if err := c.quota.Acquire(s.ctx, share); err != nil {
		return err
	}
	p.PacketID, err = c.register(func(response *packets.ControlPacket) {
		suspects.answered(key)
		c.quota.Release(share)
		s.finish(m, result(response))
	})
	if err != nil {
		c.fail(err)
		return err
	}
	suspects.sent(key, time.Now())
	return c.publish(p)
}

// publish writes a message. If the remote will send it back, the connection remembers it.
func (c *conn) publish(p *packets.Publish) error {
	subscribed := func(filter string) bool { return match.Matches(filter, p.Topic) }
	if c.level == level311 && slices.ContainsFunc(c.o.Filters, subscribed) {
		c.dialer.echoes.expect(p, time.Now())
	}
	return c.write(p)
}

// finish reports a result that the reader has found, unless the link no longer waits for it.
func (s *sender) finish(m *driver.Outgoing, result error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		m.Done(result)
	}
}

// Close implements [driver.Sender].
func (s *sender) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
}
