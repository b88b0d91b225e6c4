package jetstream

import (
	"errors"
	"hash/crc32"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/cluster"
)

// appendRejected starts an append that never reaches the leader, and that a server with an empty log rejects repeatedly.
func appendRejected(l *Log) <-chan error {
	result := make(chan error, 1)
	r := &pendingAppend{
		prev: 1, since: time.Now(), timer: time.NewTimer(0), done: func(_ uint64, err error) { result <- err },
		m: &nats.Msg{Subject: l.subject, Reply: l.inbox + "0", Data: []byte("second"), Header: nats.Header{headerExpectedLast: {"1"}}},
	}
	l.mu.Lock()
	l.appends = append(l.appends, r)
	l.mu.Unlock()
	for range 10 {
		l.handleAck(r, nil, &cluster.WrongLastError{Last: 0})
	}
	return result
}

func TestDeposedLeaderDoesNotFailAnAppend(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	s := startServers(t)
	s.ackTimeout = 20 * time.Second // no append may time out, even on a loaded machine
	l := s.open(0)
	if _, err := l.AppendAtomic(testContext(t), 0, [][]byte{[]byte("first")}); err != nil {
		t.Fatal(err)
	}
	if err := l.Trim(testContext(t), 1); err != nil { // all brokers have applied the record
		t.Fatal(err)
	}
	if err := <-appendRejected(l); err != nil {
		t.Errorf("the append failed although the log is intact: %v", err)
	}
}

func TestAppendFailsAfterTheLogHasLostARecord(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	s := startServers(t)
	l := s.open(0)
	s.ackTimeout = 20 * time.Second
	successor := s.open(1)
	l.mu.Lock()
	l.acked.advance(1, 1, crc32.ChecksumIEEE([]byte("lost")))
	l.mu.Unlock()
	if err := <-appendRejected(l); !errors.Is(err, cluster.ErrUnknown) {
		t.Errorf("the append to a log that is too short returned %v, want a timeout", err)
	}

	if _, err := successor.AppendAtomic(testContext(t), 0, [][]byte{[]byte("epoch")}); err != nil {
		t.Fatal(err)
	}
	if err := <-appendRejected(l); err == nil {
		t.Error("the append was acknowledged after the record of another primary")
	}
}
