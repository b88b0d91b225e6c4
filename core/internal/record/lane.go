package record

import (
	"cmp"
	"encoding/binary"
	"fmt"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
)

// Format versions.
const (
	laneStateVersion   = 1
	indexedLaneVersion = 2 // adds Lane.Head
	laneEntryVersion   = 1
)

// MaxUnindexedLanes is the number of message groups above which a queue needs a lane index.
const MaxUnindexedLanes = 8192

// Lane holds the stored cursor and message count of the lane for one message group or priority. Nothing is stored
// for an empty lane.
type Lane struct {
	Cursor change.Seq
	Count  int64
	Head   Head
}

// Head describes the oldest message of a group, and so determines the group's entries in its queue's lane index (ADR 33).
// The zero value means that the group has none.
type Head struct {
	Seq        change.Seq
	EnqueuedAt int64 // 0 if the head is stale
	ExpiresAt  int64 // 0 if the message has no TTL, or the head is stale
}

// HeadOf returns the head for message s, whose record must be valid.
func HeadOf(s change.Seq, rec []byte) Head {
	return Head{s, message.EnqueuedAt(rec), message.ExpiresAt(rec)}
}

// Current reports whether the message is known to exist. Otherwise the head is zero or stale, and Seq is only a lower bound.
func (h Head) Current() bool { return h.EnqueuedAt != 0 }

// Append encodes the version, and the fields as uvarints.
func (s Lane) Append(b []byte) []byte {
	version := len(b)
	b = append(b, laneStateVersion)
	b = binary.AppendUvarint(b, uint64(s.Cursor))
	b = binary.AppendUvarint(b, uint64(s.Count))
	if s.Head == (Head{}) {
		return b
	}
	b[version] = indexedLaneVersion
	b = binary.AppendVarint(b, int64(s.Head.Seq-s.Cursor))
	b = binary.AppendUvarint(b, uint64(s.Head.EnqueuedAt))
	return binary.AppendUvarint(b, uint64(s.Head.ExpiresAt))
}

// DecodeLane decodes the result of Lane.Append. The error wraps change.ErrCorrupt.
func DecodeLane(b []byte) (Lane, error) {
	r := change.Reader{Rest: b}
	v := r.Byte()
	s := Lane{Cursor: change.Seq(r.Uvarint()), Count: int64(r.Uvarint())}
	if v == indexedLaneVersion {
		s.Head = Head{s.Cursor + change.Seq(r.Varint()), int64(r.Uvarint()), int64(r.Uvarint())}
	}
	knownVersion := v == laneStateVersion || v == indexedLaneVersion
	if r.Failed || !knownVersion {
		return Lane{}, fmt.Errorf("decode lane state: %w", change.ErrCorrupt)
	}
	return s, nil
}

// ReadLane returns the stored state of a lane, or the zero value if the lane is empty.
func ReadLane(store change.Store, qid change.QID, p change.Place) (Lane, error) {
	b, err := store.Lane(qid, p)
	if err != nil || b == nil {
		return Lane{}, err
	}
	return DecodeLane(b)
}

// LaneOrder selects a part of the lane index. The values are persisted.
type LaneOrder uint8

// The parts of the lane index.
const (
	BySeq      LaneOrder = 0 // all indexed groups, by Head.Seq
	ByExpiry   LaneOrder = 1 // the groups whose oldest message has a TTL, by Head.ExpiresAt
	StaleHeads LaneOrder = 2 // the groups whose head is stale, by Head.Seq
)

// Key returns the number by which the given order sorts the group, or 0 if the group is not in that part of the index.
func (h Head) Key(order LaneOrder) uint64 {
	switch {
	case order == ByExpiry:
		return uint64(h.ExpiresAt)
	case order == StaleHeads && h.Current():
		return 0
	}
	return uint64(h.Seq)
}

// LaneKey is a position in the lane index.
type LaneKey struct {
	Order LaneOrder
	N     uint64 // see Head.Key
	Group uint64 // hash of the message group
}

// Place returns the place of the group's lane.
func (k LaneKey) Place() change.Place { return change.Place{Kind: change.PlaceGroup, N: k.Group} }

func (k LaneKey) encode() []byte {
	b := append(make([]byte, 0, 17), byte(k.Order))
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, k.N), k.Group)
}

// MoveHead calls put with the edits that update the lane index when the head of a lane changes. The round is the one in
// which the group last had a turn, or 0.
func MoveHead(lane change.Ref, from, to Head, round uint32, put func(change.Edit)) {
	for order := range StaleHeads + 1 {
		before := LaneKey{order, from.Key(order), lane.Place.N}
		after := LaneKey{order, to.Key(order), lane.Place.N}
		if before != after && before.N != 0 {
			put(change.Edit{Kind: change.EditDropLaneEntry, Ref: change.Ref{QID: lane.QID}, Key: before.encode()})
		}
		if before != after && after.N != 0 {
			value := binary.AppendUvarint([]byte{laneEntryVersion}, uint64(round))
			put(change.Edit{
				Kind:  change.EditPutLaneEntry,
				Ref:   change.Ref{QID: lane.QID},
				Key:   after.encode(),
				Value: value,
			})
		}
	}
}

// WalkLaneIndex visits the entries of one order, starting at from and ending before the number end, until visit returns false.
func WalkLaneIndex(
	store change.Store, qid change.QID, from LaneKey, end uint64, visit func(k LaneKey, round uint32) bool,
) error {
	var bad error
	to := LaneKey{Order: from.Order, N: end}
	err := store.LaneEntries(qid, from.encode(), to.encode(), func(key, value []byte) bool {
		k := change.Reader{Rest: key}
		v := change.Reader{Rest: value}
		at := LaneKey{LaneOrder(k.Byte()), k.Uint64(), k.Uint64()}
		version := v.Byte()
		round := v.Uvarint32()
		if k.Failed || v.Failed || version != laneEntryVersion {
			bad = fmt.Errorf("decode lane index: %w", change.ErrCorrupt)
			return false
		}
		return visit(at, round)
	})
	return cmp.Or(err, bad)
}

// FirstMessage describes the first stored message of a lane at or after r.Seq. The result is zero if there is none, and has
// no times if the message is damaged.
func FirstMessage(store change.Store, r change.Ref) (h Head, err error) {
	err = store.Messages(r.QID, r.Place, r.Seq, change.MaxSeq, func(s change.Seq, rec []byte) bool {
		h.Seq = s
		if message.CheckRecord(rec) == nil {
			h = HeadOf(s, rec)
		}
		return false
	})
	return h, err
}
