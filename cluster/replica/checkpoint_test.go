package replica

import (
	"bufio"
	"bytes"
	"errors"
	"reflect"
	"strings"
	"testing"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/core/change"
)

// frozenHeader is stored in databases, so it must stay readable.
const frozenHeader = "1 2048\n" + `{"at":{"generation":2,"epoch":3,"seq":9,"hash":"00000000000000000000000000000002","time_ms":7},"transitions":[[{"generation":0,"epoch":0,"seq":0,"hash":"00000000000000000000000000000000","time_ms":0},{"generation":2,"epoch":3,"seq":1,"hash":"01000000000000000000000000000000","time_ms":5}]]}` + "\n"

func readHeader(text string) (checkpointHeader, error) {
	return readCheckpointHeader(bufio.NewReaderSize(strings.NewReader(text), maxHeaderLineBytes))
}

func TestFrozenCheckpointHeader(t *testing.T) {
	first := change.LogPosition{Generation: 2, Epoch: 3, Seq: 1, Hash: cluster.Hash{1}, Time: 5}
	last := change.LogPosition{Generation: 2, Epoch: 3, Seq: 9, Hash: cluster.Hash{15: 2}, Time: 7}
	want := checkpointHeader{2048, change.History{At: last, Transitions: []change.Transition{{To: first}}}}
	if got, err := readHeader(frozenHeader); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("read %+v, %v; want %+v", got, err, want)
	}
	var written bytes.Buffer
	if err := want.write(&written); err != nil || written.String() != frozenHeader {
		t.Errorf("wrote %s (error %v)", &written, err)
	}
	if _, err := readHeader("2 another format\n"); !errors.Is(err, cluster.ErrFormat) {
		t.Errorf("a later version gives the error %v, want ErrFormat", err)
	}
}

func FuzzCheckpointHeader(f *testing.F) {
	f.Add(frozenHeader)
	f.Add(frozenHeader[:8])
	f.Fuzz(func(t *testing.T, text string) {
		_, err := readHeader(text)
		if err != nil && !errors.Is(err, cluster.ErrBadCheckpoint) && !errors.Is(err, cluster.ErrFormat) {
			t.Errorf("unexpected error: %v", err)
		}
	})
}
