package stomp

import (
	"errors"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// look shows what is in a queue and leaves it there. At its end stands a MESSAGE
// that says so.
func (s *subscription) look() {
	c := s.conn
	var pos core.PeekPos
	for limit := 1; ; {
		if _, _, ok := s.await(); !ok {
			return
		}
		if !s.grant(outHigh) {
			continue // another subscription was first
		}
		page, next, err := c.client.Peek(c.ctx, s.queue, pos, limit)
		if err != nil {
			if !errors.Is(err, core.ErrNoQueue) {
				c.end(coreFault(err, ""))
				return
			}
			page, next = nil, pos
		}
		s.show(page)
		if next == pos {
			break
		}
		pos, limit = next, nextLook(limit, page)
	}
	s.showEnd()
}

// nextLook is how many messages are looked at next, by the size of the last ones.
func nextLook(limit int, page []core.Peeked) int {
	size := 0
	for i := range page {
		size += len(page[i].Body)
	}
	switch {
	case size > outHigh:
		return max(limit/4, 1)
	case size < outHigh/4:
		return min(limit*4, maxReceive)
	}
	return limit
}

// show writes what was seen.
func (s *subscription) show(page []core.Peeked) {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	defer s.receivedLocked()
	if s.stopped || c.ended || len(page) == 0 {
		return
	}
	b := c.out.begin()
	for i := range page {
		if p := &page[i]; s.selector == nil || p.Selected(s.selector) {
			s.lastSeq++
			b = s.appendMessage(b, &core.Delivery{Stored: p.Stored, State: p.State, Redelivered: p.State.Receives > 0}, s.lastSeq)
		}
	}
	c.out.put(b)
	c.out.poke()
}

// showEnd tells that all was shown.
func (s *subscription) showEnd() {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.stopped || c.ended || s.noEndMarker {
		return
	}
	b := frame.AppendCommand(c.out.begin(), frame.Message)
	if s.id != "" {
		b = frame.AppendHeader(b, c.version, "subscription", s.id)
	}
	b = appendQueue(append(b, "destination:"...), c.version, s.queue)
	s.lastSeq++
	b = s.appendMessageID(b, core.NewMessageID(), s.lastSeq)
	b = append(b, "browser:end\n"...)
	c.out.put(frame.AppendBody(b, nil))
	c.out.poke()
}
