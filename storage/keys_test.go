package storage

import (
	"bytes"
	"cmp"
	"testing"

	"pgregory.net/rapid"

	"github.com/leasemq/broker/core/change"
)

// drawPlace generates a random valid change.Place, favoring boundary values.
func drawPlace(t *rapid.T, label string) change.Place {
	kind := change.PlaceKind(rapid.IntRange(0, 3).Draw(t, label+" kind"))
	limit := uint64(0)
	switch kind {
	case change.PlacePriority:
		limit = 255
	case change.PlaceGroup:
		limit = 1<<64 - 1
	case change.PlaceDelayed:
		limit = maxDue
	}
	n := rapid.OneOf(rapid.SampledFrom([]uint64{0, limit}), rapid.Uint64Range(0, limit)).Draw(t, label+" number")
	return change.Place{Kind: kind, N: n}
}

func drawUint64(t *rapid.T, label string) uint64 {
	edge := rapid.Custom(func(t *rapid.T) uint64 {
		// Generate a power of two or one less.
		n := uint64(1) << rapid.IntRange(0, 63).Draw(t, "bit")
		return n + rapid.SampledFrom([]uint64{0, 1<<64 - 1}).Draw(t, "off by")
	})
	return rapid.OneOf(rapid.SampledFrom([]uint64{0, 1<<64 - 1}), edge, rapid.Uint64()).Draw(t, label)
}

func drawRef(t *rapid.T, label string) change.Ref {
	return change.Ref{
		QID:   change.QID(drawUint64(t, label+" queue")),
		Place: drawPlace(t, label),
		Seq:   change.Seq(drawUint64(t, label+" seq")),
	}
}

func compareRefs(a, b change.Ref) int {
	return cmp.Or(cmp.Compare(a.QID, b.QID), cmp.Compare(a.Place.Kind, b.Place.Kind),
		cmp.Compare(a.Place.N, b.Place.N), cmp.Compare(a.Seq, b.Seq))
}

func TestKeyOrderIsTupleOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		a, b := drawRef(t, "a"), drawRef(t, "b")
		if rapid.Bool().Draw(t, "same queue") {
			b.QID = a.QID
		}
		if rapid.Bool().Draw(t, "same place") {
			b.Place = a.Place
		}
		want := compareRefs(a, b)
		if got := bytes.Compare(appendStateKey(nil, a), appendStateKey(nil, b)); got != want {
			t.Errorf("comparing the delivery record keys of %v and %v returned %d, want %d", a, b, got, want)
		}
		// Delayed messages use a separate key space, so only compare keys within one space.
		if (a.Place.Kind == change.PlaceDelayed) != (b.Place.Kind == change.PlaceDelayed) {
			return
		}
		if got := bytes.Compare(appendMessageKey(nil, a), appendMessageKey(nil, b)); got != want {
			t.Errorf("comparing the message keys of %v and %v returned %d, want %d", a, b, got, want)
		}
		wantLane := compareRefs(change.Ref{QID: a.QID, Place: a.Place}, change.Ref{QID: b.QID, Place: b.Place})
		if got := bytes.Compare(appendLaneKey(nil, a.QID, a.Place), appendLaneKey(nil, b.QID, b.Place)); got != wantLane {
			t.Errorf("comparing the lane keys of %v and %v returned %d, want %d", a, b, got, wantLane)
		}
	})
}

func TestKeysRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		r := drawRef(t, "ref")
		if got, err := parseRef(appendMessageKey(nil, r)); got != r || err != nil {
			t.Errorf("message key of %v decodes as %v, %v; want the original reference", r, got, err)
		}
		if got, err := parseRef(appendStateKey(nil, r)); got != r || err != nil {
			t.Errorf("the delivery record key of %v decodes as %v, %v; want the original reference", r, got, err)
		}
		if q, p, err := parseLane(appendLaneKey(nil, r.QID, r.Place)); q != r.QID || p != r.Place || err != nil {
			t.Errorf("lane key of %v decodes as %v %v, %v; want the original queue and lane", r, q, p, err)
		}
		if len(appendStateKey(nil, r)) > maxKeyBytes {
			t.Errorf("the delivery record key of %v is longer than maxKeyBytes", r)
		}
		minute := rapid.Uint32().Draw(t, "minute")
		hash := [16]byte(rapid.SliceOfN(rapid.Byte(), 16, 16).Draw(t, "hash"))
		m, q, h, err := parseDedup(appendDedupKey(nil, minute, r.QID, hash[:]))
		if m != minute || q != r.QID || h != hash || err != nil {
			t.Errorf("deduplication key decodes as %d %d %x, %v; want %d %d %x", m, q, h, err, minute, r.QID, hash)
		}
	})
}

// Key length matters because each message writes up to four keys to the WAL.
func TestStandardMessageKeyIsShort(t *testing.T) {
	if got := len(appendMessageKey(nil, change.Ref{QID: 1 << 61, Seq: 1 << 62})); got != 18 {
		t.Errorf("key of %d bytes, want 18", got)
	}
}

func TestSuccessorBoundsPrefix(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		prefix := append([]byte{'m'}, rapid.SliceOfN(rapid.SampledFrom([]byte{0, 1, 254, 255}), 0, 9).Draw(t, "prefix")...)
		other := append([]byte{'m'}, rapid.SliceOfN(rapid.SampledFrom([]byte{0, 1, 254, 255}), 0, 12).Draw(t, "other")...)
		end := successor(bytes.Clone(prefix))
		inside := bytes.Compare(prefix, other) <= 0 && bytes.Compare(other, end) < 0
		if want := bytes.HasPrefix(other, prefix); inside != want {
			t.Errorf("key %x: inside the range [%x, %x) = %v, want %v", other, prefix, end, inside, want)
		}
	})
}

func TestInvalidPlacesAreRejected(t *testing.T) {
	for _, p := range []change.Place{
		{Kind: change.PlaceTail, N: 1},
		{Kind: change.PlacePriority, N: 256},
		{Kind: change.PlaceDelayed, N: 1 << 48},
		{Kind: 4},
		{Kind: 255, N: 1},
	} {
		if checkPlace(p) == nil {
			t.Errorf("invalid place %+v was accepted", p)
		}
	}
}

// FuzzParseKey checks that the parsers never panic and that every accepted key re-encodes to the same bytes.
func FuzzParseKey(f *testing.F) {
	r := change.Ref{QID: 1, Seq: change.Seq(1<<40) + 1}
	f.Add(appendMessageKey(nil, r))
	f.Add(appendStateKey(nil, r))
	r.Place = change.Place{Kind: change.PlaceDelayed, N: 1_700_000_000_000}
	f.Add(appendMessageKey(nil, r))
	f.Add(appendStateKey(nil, r))
	f.Add(appendLaneKey(nil, 1, change.Place{Kind: change.PlaceGroup, N: 1 << 63}))
	f.Add(appendDedupKey(nil, 1, 2, make([]byte, 16)))
	f.Add(appendQID(nil, spaceReap, 3))
	f.Fuzz(func(t *testing.T, key []byte) {
		if r, err := parseRef(key); err == nil {
			made := appendMessageKey(nil, r)
			if key[0] == spaceState {
				made = appendStateKey(nil, r)
			}
			if !bytes.Equal(made, key) {
				t.Errorf("key %x decodes as %v and re-encodes as %x, want the same bytes", key, r, made)
			}
		}
		if q, p, err := parseLane(key); err == nil && !bytes.Equal(appendLaneKey(nil, q, p), key) {
			t.Errorf("key %x (lane %v of queue %d) does not survive a round trip", key, p, q)
		}
		if m, q, h, err := parseDedup(key); err == nil && !bytes.Equal(appendDedupKey(nil, m, q, h[:]), key) {
			t.Errorf("key %x (minute %d, queue %d, hash %x) does not survive a round trip", key, m, q, h)
		}
		if q, err := parseQID(key, spaceReap); err == nil && !bytes.Equal(appendQID(nil, spaceReap, q), key) {
			t.Errorf("key %x (removal marker of queue %d) does not survive a round trip", key, q)
		}
	})
}
