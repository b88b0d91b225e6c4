package storage

import (
	"encoding/binary"
	"errors"
	"testing"

	"pgregory.net/rapid"

	"github.com/leasemq/broker/core/change"
)

// maxStateBytes is the maximum size of an encoded delivery record.
const maxStateBytes = 1 + 1 + 2*binary.MaxVarintLen64 + 2*binary.MaxVarintLen32 + 4

func drawState(t *rapid.T) change.MessageState {
	return change.MessageState{
		VisibleAt:     rapid.Int64().Draw(t, "visible at"),
		FirstReceived: rapid.Int64().Draw(t, "first received"),
		Receives:      rapid.OneOf(rapid.Just(uint32(1)), rapid.Uint32()).Draw(t, "receives"),
		Failures:      rapid.OneOf(rapid.Just(uint32(1)), rapid.Uint32()).Draw(t, "failures"),
		Nonce:         rapid.Uint32().Draw(t, "nonce"),
		Flags:         change.StateFlags(rapid.Byte().Draw(t, "flags")),
	}
}

func TestStateRoundTrips(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		want := drawState(t)
		v := appendState(nil, &want)
		if got, err := decodeState(v); got != want || err != nil {
			t.Errorf("%+v decodes as %+v, %v; want the original value", want, got, err)
		}
		if len(v) > maxStateBytes {
			t.Errorf("%+v takes %d bytes, more than maxStateBytes", want, len(v))
		}
	})
}

func TestStateOfAReceivedMessageIsSmall(t *testing.T) {
	s := change.MessageState{
		VisibleAt: 1_800_000_030_000, FirstReceived: 1_800_000_000_000,
		Receives: 3, Failures: 3, Nonce: 1<<32 - 1, Flags: change.StateSession,
	}
	if got := len(appendState(nil, &s)); got > 18 {
		t.Errorf("the state record takes %d bytes, want at most 18", got)
	}
	s.Receives, s.Failures = 1, 1
	if got := len(appendState(nil, &s)); got > 15 {
		t.Errorf("the state record of a message received once takes %d bytes, want at most 15", got)
	}
}

func TestValuesOfOtherVersionsAndLengthsAreCorrupt(t *testing.T) {
	state := appendState(nil, &change.MessageState{VisibleAt: 1, Receives: 1})
	decoders := []struct {
		name   string
		value  []byte
		decode func(v []byte) error
	}{
		{"state", state, func(v []byte) error { _, err := decodeState(v); return err }},
		{"name", appendName(nil, 1), func(v []byte) error { _, err := decodeName(v); return err }},
		{"position", position{pos: 1, time: 2}.append(nil), func(v []byte) error { _, err := decodePosition(v); return err }},
	}
	for _, d := range decoders {
		if err := d.decode(d.value); err != nil {
			t.Errorf("decode a valid %s value: %v", d.name, err)
		}
		other := append([]byte{2}, d.value[1:]...)
		for _, bad := range [][]byte{nil, other, d.value[:len(d.value)-1], append(d.value[:len(d.value):len(d.value)], 0)} {
			if err := d.decode(bad); !errors.Is(err, change.ErrCorrupt) {
				t.Errorf("decoding the malformed %s value %x returned %v, want ErrCorrupt", d.name, bad, err)
			}
		}
	}
}

func FuzzDecodeState(f *testing.F) {
	f.Add(appendState(nil, &change.MessageState{VisibleAt: 1_800_000_030_000, FirstReceived: 1_800_000_000_000, Receives: 1, Nonce: 7}))
	f.Add([]byte{1})
	f.Fuzz(func(t *testing.T, v []byte) {
		s, err := decodeState(v)
		if err != nil {
			if !errors.Is(err, change.ErrCorrupt) {
				t.Errorf("decoding %x returned %v, want ErrCorrupt", v, err)
			}
			return
		}
		if got, err := decodeState(appendState(nil, &s)); got != s || err != nil {
			t.Errorf("%+v decodes as %+v, %v; want the original value", s, got, err)
		}
	})
}

func FuzzDecodeMetadata(f *testing.F) {
	f.Add(appendName(nil, 1))
	f.Add(position{pos: 1, time: 2}.append(nil))
	f.Add(appendNumber(nil, formatVersion, 1))
	f.Fuzz(func(t *testing.T, v []byte) {
		if q, err := decodeName(v); err == nil && string(appendName(nil, q)) != string(v) {
			t.Errorf("value %x (name record of queue %d) does not survive a round trip", v, q)
		}
		if p, err := decodePosition(v); err == nil && string(p.append(nil)) != string(v) {
			t.Errorf("value %x (position %+v) does not survive a round trip", v, p)
		}
	})
}
