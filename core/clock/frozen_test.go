package clock

import (
	"testing"

	"github.com/leasemq/broker/core/change"
)

type storedRecords struct {
	change.Index
	values map[string]string
}

func (s storedRecords) Record(name string) ([]byte, error) { return []byte(s.values[name]), nil }

// This is the record that v0.1.0 stores. Never change it; see docs/reference/compatibility.md.
func TestFrozenState(t *testing.T) {
	const frozen = "\x01" + `{"gap_start":1,"grace_end":2,"lag":3,"steps":[{"at":4,"skipped":5}],"restored":true}`
	want := State{GapStart: 1, GraceEnd: 2, Lag: 3, Steps: []Step{{At: 4, Skipped: 5}}, Restored: true}
	if got := string(want.Edit().Value); got != frozen {
		t.Errorf("the state is encoded as %q, want %q", got, frozen)
	}
	if got, err := ReadState(storedRecords{values: map[string]string{"clock": frozen}}); err != nil || !got.Equal(&want) {
		t.Errorf("the frozen state decodes as %+v, %v; want %+v", got, err, want)
	}
}
