package core

import (
	"encoding/hex"
	"errors"
	"reflect"
	"testing"
	"time"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/inspect"
)

// sampleMoveTask returns a task with a distinct value in each field.
func sampleMoveTask() *moveTask {
	return &moveTask{
		source: 1<<40 + 1, incarnation: 1<<40 + 2, last: 1<<40 + 4, next: PeekPos{Place: Place{Kind: PlaceGroup, N: 1 << 63}, Seq: 1<<40 + 5},
		MoveTask: MoveTask{
			ID: 1<<40 + 3, State: MoveFailed, Failure: MoveFailureFull, StartedAt: 1_700_000_000_000,
			MoveOptions: MoveOptions{
				Source: "dead letters", Destination: "örders", Rate: 500, Limit: 9, Delete: true,
				Filter: inspect.Filter{IDs: []string{"ID:a"}, Text: "ü", States: []inspect.State{inspect.Ready}, MinAge: time.Hour},
			},
			MoveProgress: MoveProgress{ToMove: 7, Moved: 5, Expired: 1, Skipped: 2, Examined: 11, ToExamine: 12},
		},
	}
}

func sameTask(a, b *moveTask) bool {
	return reflect.DeepEqual(a.MoveTask, b.MoveTask) && a.source == b.source && a.incarnation == b.incarnation && a.last == b.last && a.next == b.next
}

func TestMoveTaskRoundTrip(t *testing.T) {
	large := MoveTask{MoveOptions: MoveOptions{Rate: 1, SkipUnroutable: true}, MoveProgress: MoveProgress{ToMove: 1 << 62}}
	for _, want := range []*moveTask{sampleMoveTask(), {}, {MoveTask: large}} {
		b := want.append(nil)
		got, err := decodeMoveTask(b)
		if err != nil || !sameTask(got, want) {
			t.Errorf("%+v decodes as %+v, %v; want the original task", want, got, err)
		}
		for n := range b {
			if _, err := decodeMoveTask(b[:n]); !errors.Is(err, ErrCorrupt) {
				t.Errorf("decoding the first %d of %d bytes returned %v, want ErrCorrupt", n, len(b), err)
			}
		}
	}
}

func TestInvalidMoveTasksAreRejected(t *testing.T) {
	with := func(edit func(b []byte) []byte) []byte { return edit(sampleMoveTask().append(nil)) }
	tooFast := sampleMoveTask()
	tooFast.Rate = MaxMoveRate + 1
	for name, b := range map[string][]byte{
		"a newer version":   with(func(b []byte) []byte { b[0] = 3; return b }),
		"a newer state":     with(func(b []byte) []byte { b[1] = byte(MoveFailed) + 1; return b }),
		"a newer failure":   with(func(b []byte) []byte { b[2] = byte(MoveFailureTooLarge) + 1; return b }),
		"trailing bytes":    with(func(b []byte) []byte { return append(b, 0) }),
		"delete everything": (&moveTask{MoveTask: MoveTask{MoveOptions: MoveOptions{Delete: true}}}).append(nil),
		"rate too high":     tooFast.append(nil),
	} {
		if _, err := decodeMoveTask(b); !errors.Is(err, ErrCorrupt) {
			t.Errorf("%s: %v, want ErrCorrupt", name, err)
		}
	}
}

// The storage keys of one queue's move tasks sort from oldest to newest, even if the node restarted between tasks.
func TestMoveTaskKeysOrderByAge(t *testing.T) {
	last := ""
	for _, c := range []struct {
		source QID
		id     Seq
	}{{1, 9}, {1, 10}, {1, change.Seq(2 << 40)}, {2, 1}, {1 << 41, 1}, {1 << 63, 1}} {
		key := string((&moveTask{source: c.source, MoveTask: MoveTask{ID: c.id}}).key())
		if key <= last {
			t.Errorf("storage key %q (task %d, queue %d) must sort after the previous key %q", key, c.id, c.source, last)
		}
		last = key
	}
}

func FuzzMoveTask(f *testing.F) {
	f.Add(sampleMoveTask().append(nil))
	f.Add((&moveTask{}).append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		if m, err := decodeMoveTask(b); err == nil {
			again, err := decodeMoveTask(m.append(nil))
			if err != nil || !sameTask(again, m) {
				t.Errorf("move task %+v decodes as %+v, %v; want the original value", m, again, err)
			}
		} else if !errors.Is(err, ErrCorrupt) {
			t.Errorf("decoding a move task returned %v, want ErrCorrupt", err)
		}
	})
}

// This is the record that v0.1.0 stores. Never change it; see docs/reference/compatibility.md.
func TestFrozenMoveTask(t *testing.T) {
	const name = "move/0000010000000001/0000010000000003"
	const frozen = "010403000102838080808020818080808020828080808020f40380d095ffbc31070501020b0c09848080808020808080808080808080018580808080" +
		"200c64656164206c65747465727307c3b6726465727381017b22494473223a5b2249443a61225d2c2254657874223a22c3bc222c2253656c6563746f" +
		"72223a22222c22537461746573223a5b227265616479225d2c2247726f7570223a22222c224d696e416765223a333630303030303030303030302c22" +
		"4d6178416765223a302c22536f75726365223a22222c224361757365223a22227d0003616e6e0000"
	want := sampleMoveTask()
	want.By = &access.User{Name: "ann"}
	if got := hex.EncodeToString(want.append(nil)); string(want.key()) != name || got != frozen {
		t.Errorf("the task is stored under %q as %s, want %q and %s", want.key(), got, name, frozen)
	}
	if got, err := decodeMoveTask(want.append(nil)); err != nil || !sameTask(got, want) {
		t.Errorf("the task decodes as %+v, %v; want %+v", got, err, want)
	}
}
