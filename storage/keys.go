package storage

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/leasemq/broker/core/change"
)

// The first byte of a key selects its key space. FORMAT.md lists the key spaces that are in use or reserved.
// Never reassign a value.
const (
	spaceMetadata = '!'
	spaceRecord   = 'a'
	spaceBody     = 'b'
	spaceDelayed  = 'd'
	spaceSegment  = 'e'
	spaceLane     = 'g'
	spaceMessage  = 'm'
	spaceName     = 'n'
	spaceQueue    = 'q'
	spaceState    = 's'
	spaceReap     = 't'
	spaceDedup    = 'x'
)

// Node-local metadata keys.
const (
	keyFormat   = "!v"
	keyPosition = "!r"
	keyClean    = "!c"
	keyHistory  = "!h" // prefix of the keys that record epoch and generation changes; see recordTransition
)

const (
	// queueStateMark is the last byte of the key of a queue's state record. It makes that key sort after the queue's
	// message keys, which have a smaller byte (the PlaceKind) at the same offset.
	queueStateMark = 0xff
	// laneIndexMark makes a queue's lane index sort after its lane records in the same way.
	laneIndexMark  = 0xff
	dueBytes       = 6
	maxDue         = 1<<(8*dueBytes) - 1
	dedupHashBytes = 16
	// maxKeyBytes is the maximum length of a delivery record's key. The key is longest if the message has a group.
	maxKeyBytes = 1 + 8 + 1 + 8 + 8
)

var errKey = errors.New("malformed key")

// placeNumberBytes returns how many bytes of a key hold Place.N, which is a priority, group hash or due time. It
// returns -1 for an unknown PlaceKind.
func placeNumberBytes(k change.PlaceKind) int {
	switch k {
	case change.PlaceTail:
		return 0
	case change.PlacePriority:
		return 1
	case change.PlaceGroup:
		return 8
	case change.PlaceDelayed:
		return dueBytes
	}
	return -1
}

// checkPlace returns an error if p cannot be encoded in a key.
func checkPlace(p change.Place) error {
	n := placeNumberBytes(p.Kind)
	fits := n >= 0 && (n >= 8 || p.N>>(8*n) == 0)
	if !fits {
		return fmt.Errorf("invalid place %d.%x", p.Kind, p.N)
	}
	return nil
}

// takeNumber decodes a QID or Seq from the start of b.
func takeNumber(b []byte) (n uint64, rest []byte, err error) {
	if len(b) < 8 {
		return 0, nil, errKey
	}
	return binary.BigEndian.Uint64(b), b[8:], nil
}

func appendQID(b []byte, space byte, q change.QID) []byte {
	return binary.BigEndian.AppendUint64(append(b, space), uint64(q))
}

// appendPlace appends the part of a key that identifies a lane: p.Kind, followed by p.N (a priority, group hash or due
// time). The number has a fixed width, so keys sort by kind and then by number.
func appendPlace(b []byte, p change.Place) []byte {
	return appendPlaceNumber(append(b, byte(p.Kind)), p)
}

func appendPlaceNumber(b []byte, p change.Place) []byte {
	var n [8]byte
	binary.BigEndian.PutUint64(n[:], p.N)
	return append(b, n[8-placeNumberBytes(p.Kind):]...)
}

// appendLanePrefix appends the key prefix shared by the messages in one lane of queue q. For delayed messages, the
// prefix covers only those with the due time in p.
//
// Keys of delayed messages omit the PlaceKind byte, because their first byte already marks them as delayed.
func appendLanePrefix(b []byte, q change.QID, p change.Place) []byte {
	if p.Kind == change.PlaceDelayed {
		return appendPlaceNumber(appendQID(b, spaceDelayed, q), p)
	}
	return appendPlace(appendQID(b, spaceMessage, q), p)
}

// appendQueueStateKey appends the key of a queue's state record.
//
// To speed up sends, this key sorts right after the queue's message keys. Each send writes a message and then the
// state. When the two keys are adjacent, Pebble has to search for the insertion point only once.
func appendQueueStateKey(b []byte, q change.QID) []byte {
	return append(appendQID(b, spaceMessage, q), queueStateMark)
}

func appendSeq(b []byte, s change.Seq) []byte { return binary.BigEndian.AppendUint64(b, uint64(s)) }

func appendMessageKey(b []byte, r change.Ref) []byte {
	return appendSeq(appendLanePrefix(b, r.QID, r.Place), r.Seq)
}

func appendStateKey(b []byte, r change.Ref) []byte {
	return appendSeq(appendPlace(appendQID(b, spaceState, r.QID), r.Place), r.Seq)
}

func appendLaneKey(b []byte, q change.QID, p change.Place) []byte {
	return appendPlace(appendQID(b, spaceLane, q), p)
}

func appendLaneEntryKey(b []byte, q change.QID, key []byte) []byte {
	return append(append(appendQID(b, spaceLane, q), laneIndexMark), key...)
}

func appendDedupMinute(b []byte, minute uint32) []byte {
	return binary.BigEndian.AppendUint32(append(b, spaceDedup), minute)
}

func appendDedupKey(b []byte, minute uint32, q change.QID, hash []byte) []byte {
	return append(binary.BigEndian.AppendUint64(appendDedupMinute(b, minute), uint64(q)), hash...)
}

// successor returns the smallest key that is greater than all keys with the given prefix, such as "ac" for "ab". It
// modifies its argument in place. A result always exists, because no key starts with 0xff.
func successor(prefix []byte) []byte {
	for i := len(prefix) - 1; ; i-- {
		prefix[i]++
		if prefix[i] != 0 {
			return prefix[:i+1]
		}
	}
}

// takeQID decodes the start of a key, which consists of a byte that names the key space and then a QID. It returns the
// QID and the rest of the key. It fails if the key belongs to a different key space.
func takeQID(key []byte, space byte) (change.QID, []byte, error) {
	if len(key) == 0 || key[0] != space {
		return 0, nil, errKey
	}
	n, rest, err := takeNumber(key[1:])
	return change.QID(n), rest, err
}

// parseQID parses a key that consists only of a key space and a QID.
func parseQID(key []byte, space byte) (change.QID, error) {
	q, rest, err := takeQID(key, space)
	if err != nil || len(rest) != 0 {
		return 0, errKey
	}
	return q, nil
}

// parseSeq parses b as exactly one sequence number.
func parseSeq(b []byte) (change.Seq, error) {
	n, rest, err := takeNumber(b)
	if err != nil || len(rest) != 0 {
		return 0, errKey
	}
	return change.Seq(n), nil
}

// parsePlace decodes a change.Place, the part of a key that identifies a lane, from the start of b.
func parsePlace(b []byte) (p change.Place, rest []byte, err error) {
	if len(b) == 0 {
		return p, nil, errKey
	}
	p.Kind = change.PlaceKind(b[0])
	return parsePlaceNumber(p, b[1:])
}

func parsePlaceNumber(p change.Place, b []byte) (change.Place, []byte, error) {
	n := placeNumberBytes(p.Kind)
	if n < 0 || len(b) < n {
		return change.Place{}, nil, errKey
	}
	for _, c := range b[:n] {
		p.N = p.N<<8 | uint64(c)
	}
	return p, b[n:], nil
}

// parseRef decodes the key of a message or of a delivery record.
func parseRef(key []byte) (change.Ref, error) {
	if len(key) == 0 {
		return change.Ref{}, errKey
	}
	space := key[0]
	q, rest, err := takeQID(key, space)
	if err != nil {
		return change.Ref{}, err
	}
	r := change.Ref{QID: q}
	switch space {
	case spaceDelayed:
		r.Place, rest, err = parsePlaceNumber(change.Place{Kind: change.PlaceDelayed}, rest)
	case spaceMessage:
		r.Place, rest, err = parsePlace(rest)
		if r.Place.Kind == change.PlaceDelayed {
			return change.Ref{}, errKey
		}
	case spaceState:
		r.Place, rest, err = parsePlace(rest)
	default:
		return change.Ref{}, errKey
	}
	if err == nil {
		r.Seq, err = parseSeq(rest)
	}
	if err != nil {
		return change.Ref{}, err
	}
	return r, nil
}

// parseLane reads the key of a lane record.
func parseLane(key []byte) (change.QID, change.Place, error) {
	q, rest, err := takeQID(key, spaceLane)
	if err != nil {
		return 0, change.Place{}, err
	}
	p, rest, err := parsePlace(rest)
	if err != nil || len(rest) != 0 {
		return 0, change.Place{}, errKey
	}
	return q, p, nil
}

// parseDedup reads the key of a deduplication entry.
func parseDedup(key []byte) (minute uint32, q change.QID, hash [dedupHashBytes]byte, err error) {
	if len(key) < 1+4 || key[0] != spaceDedup {
		return 0, 0, hash, errKey
	}
	n, rest, err := takeNumber(key[1+4:])
	if err != nil || len(rest) != dedupHashBytes {
		return 0, 0, hash, errKey
	}
	return binary.BigEndian.Uint32(key[1:]), change.QID(n), [dedupHashBytes]byte(rest), nil
}
