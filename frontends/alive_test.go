package frontends

import (
	"net"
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
	for deadline := time.Now().Add(time.Minute); PeerAlive(c); {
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
