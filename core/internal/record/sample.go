package record

import (
	"cmp"
	"math"
	"slices"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
)

// The size of a sample. An estimate reads a small multiple of it.
const (
	sampleMessages = 2048
	sampleBytes    = 16 << 20
	probeMessages  = 8 // consecutive messages from which their density is derived
)

// EstimateMessages estimates how many of a queue's messages before end match. It counts a small queue exactly. Of a
// large one, it reads the lane records and a bounded sample of the messages.
func EstimateMessages(
	store change.Store, qid change.QID, st QueueState, end change.Seq, match func(change.Place, []byte) bool,
) (int64, error) {
	defer store.HoldCache()()
	size := min(max(sampleBytes/(1+st.Bytes/max(st.Messages, 1)), 8*probeMessages), sampleMessages)
	step := 1 + st.Messages/size
	// Choose the lane of every step-th message, so that a large lane cannot be missed among many small ones.
	type weighted struct {
		place    change.Place
		from, to uint64
		messages int64 // that the lane stands for
	}
	var chosen []weighted
	var grouped int64
	err := store.Lanes(qid, change.Place{}, func(p change.Place, value []byte) bool {
		l, _ := DecodeLane(value) // a damaged lane is reported when it is used
		if st.Received > 0 {
			l.Cursor = 0
		}
		if hits := (grouped+l.Count+step-1)/step - (grouped+step-1)/step; hits > 0 {
			chosen = append(chosen, weighted{p, uint64(l.Cursor), uint64(end), hits * step})
		}
		grouped += l.Count
		return true
	})
	chosen = append(chosen,
		weighted{change.Place{}, uint64(min(st.OldState, st.Cursor)), uint64(end), st.Messages - grouped - st.Delayed},
		weighted{change.Place{Kind: change.PlaceDelayed}, 0, message.MaxTime, st.Delayed})
	var sum float64
	for _, l := range chosen {
		s := laneSample{store: store, qid: qid, place: l.place, match: match}
		if step == 1 {
			s.probe(l.from, l.to, size)
			sum += s.matched
		} else if l.messages > 0 {
			sum += float64(l.messages) * s.matchingFraction(l.from, l.to, max(l.messages/step, 2*probeMessages))
		}
		err = cmp.Or(err, s.err)
	}
	return min(int64(math.Ceil(sum)), st.Messages), err
}

// laneSample examines a part of one lane. A position is a sequence number or, in the delayed lane, a due time.
type laneSample struct {
	store change.Store
	qid   change.QID
	place change.Place
	match func(change.Place, []byte) bool

	seen, matched float64
	unread        []unreadRange
	err           error
}

// unreadRange is a range of positions that is assumed to continue like the messages before it.
type unreadRange struct {
	from, to uint64
	density  float64 // messages per position
	matches  bool
}

func (r unreadRange) messages() float64 { return r.density * float64(r.to-r.from) }

// matchingFraction returns the fraction of the messages that match, after reading about twice the given number. Positions have gaps
// of any size, so it keeps halving the range that seems to hold the most messages.
func (s *laneSample) matchingFraction(from, to uint64, size int64) float64 {
	s.probe(from, to, size/2)
	for len(s.unread) > 0 && s.seen < float64(2*size) && s.err == nil {
		r := slices.MaxFunc(s.unread, func(a, b unreadRange) int { return cmp.Compare(a.messages(), b.messages()) })
		if r.from == r.to {
			break
		}
		middle := r.from + (r.to-r.from)/2
		s.unread[slices.Index(s.unread, r)].to = middle
		s.probe(middle, r.to, probeMessages)
	}
	all := s.seen
	matched := s.matched
	for _, r := range s.unread {
		all += r.messages()
		if r.matches {
			matched += r.messages()
		}
	}
	return matched / max(all, 1)
}

// probe reads up to limit messages from the start of a range, and records the rest as unread.
func (s *laneSample) probe(from, to uint64, limit int64) {
	var n int64
	visit := func(p change.Place, position uint64, rec []byte) bool {
		if n == 0 {
			from = position
		}
		n++
		s.seen++
		matches := message.CheckRecord(rec) == nil && s.match(p, rec)
		if matches {
			s.matched++
		}
		if n == limit {
			s.unread = append(s.unread, unreadRange{position + 1, to, float64(n) / float64(position+1-from), matches})
		}
		return n < limit
	}
	if s.place.Kind == change.PlaceDelayed {
		s.err = s.store.Delayed(s.qid, from, 0, to, func(due uint64, _ change.Seq, rec []byte) bool {
			return visit(change.Place{Kind: change.PlaceDelayed, N: due}, due, rec)
		})
		return
	}
	s.err = s.store.Messages(s.qid, s.place, change.Seq(from), change.Seq(to), func(seq change.Seq, rec []byte) bool {
		return visit(s.place, uint64(seq), rec)
	})
}

// EstimateReceived estimates how many of a queue's messages have been received at least the given number of times.
func EstimateReceived(store change.Store, qid change.QID, st QueueState, times int) (int64, error) {
	if st.Received == 0 {
		return 0, nil
	}
	var seen, matched int64
	err := store.States(change.Ref{QID: qid}, func(_ change.Ref, m change.MessageState) bool {
		seen++
		if int(m.Receives) >= times {
			matched++
		}
		return seen < sampleMessages
	})
	return st.Received * matched / max(seen, 1), err
}
