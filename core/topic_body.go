package core

import (
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/message"
)

// minDetachBytes is the size from which the copies for Subscriptions are detached from their body. Each delivery then
// reads the body from the store.
const minDetachBytes = 2 << 10

// readBody loads the shared body of s if needed. It returns false if the body was deleted concurrently.
func (e *Engine) readBody(s *Stored) (found bool, err error) {
	ref := s.BodyRef()
	if ref == nil || s.Body != nil {
		return true, nil
	}
	value, err := e.store.Body(ref.Segment(), ref.Seq())
	if err != nil || value == nil {
		return false, err
	}
	err = s.LoadBody(value)
	return err == nil, err
}

// encodeDetached sets d.rec and d.counted for a message like m whose body is the detached one with an insertion.
func (d *pendingMessage) encodeDetached(m Message, body *commit.SharedBody, in message.Insertion, clk *clock.Clock) {
	m.Body = nil
	d.counted = int64(m.CountedBytes())
	d.encode(&m, clk)
	d.rec = message.DetachedRecord(d.rec, body.Len(), in)
	d.sharedBody = body
	d.shared = true
	d.counted = message.CountedBytes(d.rec)
}

// shareBodies makes the copies of a message share one stored body, if enough queues have accepted a copy.
func shareBodies(parts []queueOps) {
	each := func(visit func(d *pendingMessage)) {
		for i := range parts {
			if parts[i].q.memory != nil {
				continue
			}
			for j := range parts[i].pending {
				d := &parts[i].pending[j]
				if d.sharedBody != nil && !d.shared && d.skip == skipNone && !d.isDuplicate() {
					visit(d)
				}
			}
		}
	}
	each(func(d *pendingMessage) { d.sharedBody.AddCopy() })
	each(func(d *pendingMessage) {
		if d.sharedBody.Shared() {
			d.rec = d.sharedBody.Record(d.rec)
			d.shared = true
		}
	})
}
