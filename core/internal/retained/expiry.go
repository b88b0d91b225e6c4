package retained

import (
	"cmp"

	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/internal/due"
	"github.com/leasemq/broker/core/message"
)

// expiresAt returns when a retained message expires, or 0 if it never does.
func (s *Store) expiresAt(rec []byte) int64 {
	return s.clock.Deadline(message.EnqueuedAt(rec), message.ExpiresAt(rec))
}

// Sweep deletes expired retained messages. An engine's first sweep reads all retained messages. Later ones read only the
// ranges of topics in which a message is due.
func (s *Store) Sweep() {
	ranges := s.expiry.Take(s.clock.Now())
	if len(ranges) == 0 {
		return
	}
	s.seq.Flush() // makes earlier publishes visible to the scan
	var failed error
	for _, r := range ranges {
		err := s.sweepRange(r) // a failure must not hold up the other ranges
		failed = cmp.Or(failed, err)
	}
	if failed != nil {
		s.life.LogError("failed to expire retained messages", failed)
	}
}

// sweepRange deletes the expired messages in r, splits r into pages, and schedules the next sweep of each page.
func (s *Store) sweepRange(r due.Range) error {
	kept := 0 // messages since the start of r or the latest split
	for !s.life.Stopped() {
		durable := s.seq.DurableBatch()
		page, err := s.readExpiry(r)
		for _, topic := range page.expired {
			dropErr := s.drop(topic, durable) // even if the page was read only in part
			err = cmp.Or(err, dropErr)
		}
		if err != nil {
			s.expiry.Schedule(r.From, 0)
			return err
		}
		kept += page.kept
		// Splitting less often at long names limits the boundaries to one byte per message.
		if page.next != "" && kept >= max(pageSize/2, len(page.next)) {
			s.expiry.Split(page.next)
			kept = 0
		}
		s.expiry.Schedule(r.From, page.earliest)
		if page.next == "" {
			if kept == 0 {
				s.expiry.Merge(r.From)
			}
			break
		}
		r.From = page.next
	}
	return nil
}

// expiryPage describes consecutive retained messages.
type expiryPage struct {
	expired  []string // topics
	kept     int      // number of the other messages
	earliest int64    // when the first of those expires
	next     string   // first topic of the next page, or "" at the end of the range
}

// readExpiry reads the first page of r.
func (s *Store) readExpiry(r due.Range) (expiryPage, error) {
	page := expiryPage{earliest: due.Never}
	now := s.clock.Now()
	var bad error
	err := s.index.SeekRecords(Prefix, Prefix+r.From, func(name string, rec []byte) (string, bool) {
		topic := name[len(Prefix):]
		if r.To != "" && topic >= r.To {
			return "", false
		}
		if page.kept+len(page.expired) == pageSize {
			page.next = topic
			return "", false
		}
		if bad = message.CheckRecord(rec); bad != nil {
			return "", false
		}
		if at := cmp.Or(s.expiresAt(rec), due.Never); at > now {
			page.kept++
			page.earliest = min(page.earliest, at)
		} else {
			page.expired = append(page.expired, topic)
		}
		return "", true
	})
	return page, cmp.Or(err, bad)
}

// drop deletes a retained message that the sweep has found to be expired.
//
// If a client replaced the message during the sweep, the replacement must be kept. The durable argument is the number
// of the last batch committed before the sweep began its scan. If a later batch may have written to the topic, drop
// leaves the topic to the next sweep.
func (s *Store) drop(topic string, durable uint64) error {
	batch, err := s.seq.Begin()
	if err != nil {
		return err
	}
	defer s.seq.End()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.wrote[slotOf(topic)] > durable {
		s.expiry.Schedule(topic, 0)
		return nil
	}
	s.discards.Add(discard.Expired, topic, 1)
	s.removeLocked(batch, topic)
	return nil
}
