package state

import (
	"encoding/hex"
	"errors"
	"reflect"
	"strings"
	"testing"
)

func fullSession() *Session {
	return &Session{
		ClientID: "a/b", Principal: "p", Expiry: 7, Connected: true, HasQueue: true, Deadline: 1 << 40, WillAt: 5,
		Will: &Will{
			Topic: "t", Payload: []byte("x"), QoS: 2, Retain: true, Format: true, Delay: 3, Expiry: 4, ContentType: "c", ResponseTopic: "r",
			Correlation: []byte{0, 1}, Users: [][2]string{{"a", "1"}, {"a", "2"}},
		},
		Groups: []string{"staff", ""},
		Subs:   []Sub{{Filter: "f/#", QoS: 1, NoLocal: true, RetainPublished: true, ID: 268435455}, {Filter: "$share/g/t"}},
		Sent:   []uint64{1, 1<<60 + 5},
	}
}

func TestSessionRoundTrip(t *testing.T) {
	for _, s := range []*Session{{}, {ClientID: "x", Expiry: 1}, fullSession()} {
		got, err := Decode(s.Append(nil))
		if err != nil || !reflect.DeepEqual(got, s) {
			t.Errorf("got %+v, error %v; want %+v", got, err, s)
		}
	}
}

func TestDecodeRejectsWrongLength(t *testing.T) {
	b := fullSession().Append(nil)
	for n := range b {
		if _, err := Decode(b[:n]); !errors.Is(err, ErrCorrupt) {
			t.Errorf("record truncated to %d of %d bytes: got %v, want ErrCorrupt", n, len(b), err)
		}
	}
	if _, err := Decode(append(b, 0)); !errors.Is(err, ErrCorrupt) {
		t.Errorf("decoding a record with a trailing byte returned %v, want ErrCorrupt", err)
	}
}

func TestKeys(t *testing.T) {
	long := strings.Repeat("x", 201)
	for id, want := range map[string]string{"a-B_9.": "a-B_9.", "a/b": "a%2Fb", "%": "%25", "é": "%C3%A9"} {
		if got := Key(id); got != want {
			t.Errorf("Key(%q) = %q, want %q", id, got, want)
		}
	}
	if a, b := Key(long), Key(long+"x"); a == b || len(Queue(a)) > 256 || len(a) != 34 || Key(a) == a {
		t.Errorf("long client IDs have keys %q and %q, want distinct digests", a, b)
	}
	if id, ok := ID(WithID(In("a"), 0xbeef)); !ok || id != 0xbeef {
		t.Errorf("packet ID read from the record name = %#x, want 0xbeef", id)
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(fullSession().Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := Decode(b)
		if err != nil {
			return
		}
		again, err := Decode(s.Append(nil))
		if err != nil || !reflect.DeepEqual(again, s) {
			t.Errorf("got %+v, error %v; want %+v", again, err, s)
		}
	})
}

// These are the names and values that v0.1.0 stores. Never change them; see docs/reference/compatibility.md.
func TestFrozenRecords(t *testing.T) {
	session := fullSession()
	session.Listed, session.Will.Zeros = true, 0b10101
	key, replay := session.Key(), Replay{Filter: "f/#", After: "f/a"}
	value := session.Append(nil)
	for _, c := range [][2]string{
		{Name(key), "mqtt/session/p/a%2Fb"},
		{Queue(key), "mqtt/p/a%2Fb"},
		{WithID(In(key), 0x1a2b), "mqtt/in/p:a%2Fb/1a2b"},
		{WithID(Out(key), 1), "mqtt/out/p:a%2Fb/0001"},
		{ReplayName(key, "f/#"), "mqtt/replay/p:a%2Fb/29b308da031bea9925611ac0bc67c52c"},
		{Key(strings.Repeat("x", 201)), "%%84a0678c90937f5dcf9994d5866668da"},
		{hex.EncodeToString(value), "010f03612f620170078080808080200502af0174017803040163017202000102016101310161013202057374616666000203662f23010103ffffff7f" +
			"0a2473686172652f672f74010000000201858080808080808010"},
		{hex.EncodeToString(replay.Append(nil)), "0103662f2303662f61"},
	} {
		if got, want := c[0], c[1]; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	if got, err := Decode(value); err != nil || !reflect.DeepEqual(got, session) {
		t.Errorf("the session decodes as %+v, %v; want %+v", got, err, session)
	}
	if got, err := DecodeReplay(replay.Append(nil)); err != nil || got != replay {
		t.Errorf("the replay decodes as %+v, %v; want %+v", got, err, replay)
	}
}
