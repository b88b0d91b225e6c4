package jetstream

import (
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestBlockedTailLeavesTheBroadcastAndMissesNothing(t *testing.T) {
	tier.Integration(t)
	s := startServers(t)
	s.ackTimeout = time.Minute
	writer, l := s.open(0), s.open(1)
	const recordBytes, last = 256 << 10, 3 * tailBufferBytes / (256 << 10)
	write := func(seq uint64) {
		result := make(chan error, 1)
		writer.Append(seq-1, make([]byte, recordBytes), func(_ uint64, err error) { result <- err })
		if err := <-result; err != nil {
			t.Fatal(err)
		}
	}
	write(1)
	var visited uint64
	err := l.Tail(testContext(t), 1, func(e cluster.Entry) error {
		visited++
		switch {
		case e.Seq != visited:
			t.Fatalf("got record %d, want %d", e.Seq, visited)
		case e.Seq == 1:
			for seq := uint64(2); seq <= last; seq++ {
				write(seq)
			}
			if received := l.nc.Stats().InBytes; received > 2*tailBufferBytes {
				t.Errorf("the blocked reader received %d bytes", received)
			}
		case e.Seq == last:
			return io.EOF
		}
		return nil
	})
	if !errors.Is(err, io.EOF) {
		t.Fatal(err)
	}
}

func TestReadTimeoutFollowsSlowResponses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := new(Log).newReader(1, nil)
		for i := range 10 {
			replies := make(chan *nats.Msg, 1)
			time.AfterFunc(readWait*3/2, func() { replies <- new(nats.Msg) })
			if r.await(t.Context(), replies, nil) == nil && i > 0 {
				t.Errorf("response %d was abandoned", i)
			}
		}
	})
}
