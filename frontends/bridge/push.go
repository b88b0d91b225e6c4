package bridge

import (
	"bytes"
	"context"
	"math"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/internal/bulk"
	"github.com/leasemq/broker/internal/wait"
)

const (
	// copyMark is the deduplication ID of a retained message in a link's queue that shows state, not an event.
	copyMark = "bridge.retained"
	// maxCopies and maxCopyBytes limit the copies that are added to a link's queue at a time.
	maxCopies, maxCopyBytes = 1000, 4 << 20
)

func isCopy(m *driver.Outgoing) bool { return string(m.DedupID) == copyMark }

// pusher puts the retained messages that the remote lacks in an outgoing link's queue. From there, they cross in order with
// the live messages; see retainingSender.review. Each connection makes its own copies.
type pusher struct {
	*link
	maxMessages, maxBytes int64 // the queue's limits, or 0
	due                   int64 // the value of handled at which the link is ready for more copies
	// queuedSince is the time from which the messages with QoS 1 or 2 are still in the queue, unless they have crossed.
	queuedSince int64
	copies      []core.Message
	bytes       int
}

// push sends the retained messages and clears up to the given time that the remote may lack.
func (l *link) push(ctx context.Context, until int64) error {
	s := l.session
	p := &pusher{link: l, queuedSince: math.MaxInt64}
	if err := p.start(ctx); err != nil {
		return err
	}
	for after, visited := "", retainedPage; visited == retainedPage; {
		var page []topicPair
		visited = 0
		err := l.client.Retained().Visit(ctx, l.Topic, after, func(topic string, m *core.Stored) bool {
			if topics := l.topicPair(topic); m.EnqueuedAt <= until && s.forwarder(topics, m) == l {
				page = append(page, topics)
			}
			after = topic
			visited++
			return visited < retainedPage
		})
		if err == nil {
			err = p.pushValues(ctx, page)
		}
		if err != nil {
			return err
		}
	}
	if err := s.agreements.pages(ctx, func(page []*agreement) error { return p.pushCleared(ctx, page) }); err != nil {
		return err
	}
	return p.flush(ctx)
}

// start lets the link send its backlog, so that the agreements show what is left to do.
func (p *pusher) start(ctx context.Context) error {
	queue, err := p.client.Queue(ctx, p.topicQueue())
	if err != nil {
		return err
	}
	stats, err := p.client.Stats(ctx, p.topicQueue())
	if err != nil {
		return err
	}
	p.maxMessages = queue.Config.MaxMessages
	p.maxBytes = queue.Config.MaxBytes
	p.due = p.handled() + stats.Messages
	if _, err := p.awaitLink(ctx); err != nil {
		return err
	}
	oldest, _, err := p.client.Peek(ctx, p.topicQueue(), core.PeekPos{}, 1)
	if err != nil {
		return err
	}
	if len(oldest) > 0 && p.maxQoS() > 0 {
		p.queuedSince = max(oldest[0].EnqueuedAt, p.session.stored().BoundAt)
	}
	return p.session.agreements.flush(ctx)
}

// queued reports whether a message is part of a backlog that the link could not send, such as one that the remote refuses.
func (p *pusher) queued(m *core.Stored) bool {
	return m.EnqueuedAt >= p.queuedSince && m.QoS() > 0
}

func (p *pusher) handled() int64 {
	n := p.status.snapshot().Counts
	return n.Forwarded + n.Skipped + n.Poison
}

// awaitLink waits until the link has caught up, or stops making progress. It returns how many more messages the queue may
// take. A queue with a limit keeps half of it for live messages, which it would otherwise drop or refuse.
func (p *pusher) awaitLink(ctx context.Context) (room int64, _ error) {
	last := p.handled()
	since := time.Now()
	for {
		stats, err := p.client.Stats(ctx, p.topicQueue())
		if err != nil {
			return 0, err
		}
		if n := p.handled(); n != last {
			last = n
			since = time.Now()
		}
		room = maxCopies
		if p.maxMessages > 0 {
			room = (p.maxMessages+1)/2 - stats.Messages
		}
		if p.maxBytes > 0 && stats.Bytes > p.maxBytes/4 {
			room = 0
		}
		if room > 0 && (stats.Messages == 0 || last >= p.due || time.Since(since) > recent) {
			return room, nil
		}
		if !wait.For(ctx.Done(), pollInterval) {
			return 0, context.Cause(ctx)
		}
	}
}

// pushValues copies the retained messages that the remote has neither confirmed nor replayed on this connection.
func (p *pusher) pushValues(ctx context.Context, page []topicPair) error {
	s := p.session
	states, err := s.agreements.read(ctx, page)
	for _, topics := range page {
		state := states[topics]
		if err != nil || !state.needsCopy(s.epoch.Load()) {
			continue
		}
		err = p.client.Retained().Visit(ctx, topics.local, "", func(_ string, m *core.Stored) bool {
			onItsWay := state.unsent() && p.queued(m)
			if s.forwarder(topics, m) == p.link && m.ID == state.local.id && !onItsWay {
				p.add(copyRetained(topics.local, m))
			}
			return false
		})
		if err == nil && p.full() {
			err = p.flush(ctx)
		}
	}
	return err
}

// copyRetained returns a retained message as a link's queue would have got it.
func copyRetained(topic string, m *core.Stored) core.Message {
	out := core.Message{
		ID:          m.ID,
		Topic:       topic,
		Body:        bulk.Clone(m.Body),
		Origin:      m.Origin,
		Group:       string(m.Group),
		ContentType: string(m.ContentType),
		Priority:    message.PriorityOf(m.Priority),
		ExpiresAt:   m.ExpiresAt,
	}
	for a := range m.Attributes {
		a.Value = bytes.Clone(a.Value)
		out.Attributes = append(out.Attributes, a)
	}
	if !m.Retain() {
		out.Attributes = append(out.Attributes, retainAttribute())
	}
	return out
}

// pushCleared clears the remote's copies of the messages that are no longer retained here.
func (p *pusher) pushCleared(ctx context.Context, page []*agreement) error {
	s := p.session
	var doubtful []topicPair
	for _, agreed := range page {
		if s.forwarder(agreed.topics, nil) != p.link {
			continue
		}
		if current, err := p.client.Retained().Holds(agreed.topics.local, agreed.ID); err != nil {
			return err
		} else if !current {
			doubtful = append(doubtful, agreed.topics)
		}
	}
	states, err := s.agreements.read(ctx, doubtful)
	if err != nil {
		return err
	}
	for topics, state := range states {
		switch {
		case state.local != nil || state.agreed == nil:
		case state.agreed.hasAside(): // the remote has a newer value, which wins against a clear
		case expired(state.agreed.ExpiresAt, s.broker.Now()): // the remote's copy expires by itself
			s.agreements.confirm(topics, nil)
		default:
			p.add(core.Message{
				Topic:      topics.local,
				Origin:     core.OriginMQTT,
				Attributes: []core.Attribute{retainAttribute()},
			})
		}
	}
	if p.full() {
		return p.flush(ctx)
	}
	return nil
}

func (p *pusher) add(m core.Message) {
	m.DedupID = copyMark
	m.Internal = true
	p.copies = append(p.copies, m)
	p.bytes += m.SizeBytes()
}

func (p *pusher) full() bool {
	if p.maxBytes > 0 && int64(p.bytes) >= p.maxBytes/4 {
		return true
	}
	return len(p.copies) >= maxCopies || p.bytes >= maxCopyBytes
}

// flush puts the collected messages in the link's queue, once the link has sent the earlier ones.
func (p *pusher) flush(ctx context.Context) error {
	for len(p.copies) > 0 {
		room, err := p.awaitLink(ctx)
		if err != nil {
			return err
		}
		n := min(room, int64(len(p.copies)))
		p.due = p.handled() + n
		if _, err := p.client.Publish(ctx, p.topicQueue(), p.copies[:n], nil); err != nil {
			return err
		}
		p.copies = p.copies[n:]
	}
	p.copies = nil
	p.bytes = 0
	return nil
}
