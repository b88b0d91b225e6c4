package record

import (
	"math"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
)

// WalkQueues calls visit with the QID of each stored queue. It keeps no iterator open during the calls.
func WalkQueues(store change.Index, visit func(change.QID) error) error {
	return WalkNames(store, "", "", func(_ string, qid change.QID) error { return visit(qid) })
}

// WalkNames is like WalkQueues, and also passes each queue's name. It visits only the names that are greater than after
// and, unless last is empty, at most last.
func WalkNames(store change.Index, after, last string, visit func(string, change.QID) error) error {
	const pageNames = 1000
	for {
		var page []change.QID
		var names []string
		err := store.Names("", after, func(name string, qid change.QID) bool {
			if last != "" && name > last {
				return false
			}
			page = append(page, qid)
			names = append(names, name)
			after = name
			return len(page) < pageNames
		})
		for i := 0; err == nil && i < len(page); i++ {
			err = visit(names[i], page[i])
		}
		if err != nil || len(page) < pageNames {
			return err
		}
	}
}

// WalkMessages calls visit with each valid message record of a queue, whatever its delivery state. The record is valid only
// during the call. If visit returns false, the walk continues with the next lane.
func WalkMessages(store change.Store, qid change.QID, visit func(change.Ref, []byte) bool) error {
	defer store.HoldCache()()
	check := func(p change.Place, s change.Seq, rec []byte) bool {
		return message.CheckRecord(rec) != nil || visit(change.Ref{QID: qid, Place: p, Seq: s}, rec)
	}
	err := store.Delayed(qid, 0, 0, message.MaxTime, func(due uint64, s change.Seq, rec []byte) bool {
		return check(change.Place{Kind: change.PlaceDelayed, N: due}, s, rec)
	})
	for lane, more := (change.Place{}), true; more && err == nil; {
		err = store.Messages(qid, lane, 0, math.MaxUint64, func(s change.Seq, rec []byte) bool {
			return check(lane, s, rec)
		})
		if err != nil {
			return err
		}
		more = false
		err = store.Lanes(qid, lane, func(next change.Place, _ []byte) bool {
			lane = next
			more = true
			return false
		})
	}
	return err
}
