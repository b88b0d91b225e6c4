package frontends

import (
	"context"
	"errors"
	"net"
	"os"
	"testing"
	"time"
)

func TestPeerAlive(t *testing.T) {
	l := listen(t, Limits{})
	peer := dial(t, l)
	c := accept(t, l)
	if !PeerAlive(c) {
		t.Error("connected peer reported as dead")
	}
	if _, err := peer.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}
	if !PeerAlive(c) {
		t.Error("peer with unread data reported as dead")
	}
	if _, err := c.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	_ = peer.Close()
	for deadline := time.Now().Add(10 * time.Second); PeerAlive(c); {
		if time.Now().After(deadline) {
			t.Fatal("disconnected peer reported as alive")
		}
	}
	_ = c.Close()
	if PeerAlive(c) {
		t.Error("closed connection reported as alive")
	}
	if near, _ := net.Pipe(); !PeerAlive(near) {
		t.Error("connection without a socket reported as dead")
	}
}

// What came in time is read though the deadline has passed, and silence is silence.
func TestReadLate(t *testing.T) {
	l := listen(t, Limits{})
	peer := dial(t, l)
	c := accept(t, l)
	p := make([]byte, 8)
	if _, err := peer.Write([]byte("in time")); err != nil {
		t.Fatal(err)
	}
	_ = c.SetReadDeadline(time.Unix(1, 0))
	if _, err := c.Read(p); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("a read past its deadline: %v", err)
	}
	if n, err := ReadLate(t.Context(), c, p); err != nil || string(p[:n]) != "in time" {
		t.Errorf("read %q, error %v", p[:n], err)
	}
	if _, err := ReadLate(t.Context(), c, p); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a silent peer: %v", err)
	}
	ended, end := context.WithCancel(t.Context())
	end()
	if _, err := ReadLate(ended, c, p); !errors.Is(err, context.Canceled) {
		t.Errorf("a connection that is to end: %v", err)
	}
}
