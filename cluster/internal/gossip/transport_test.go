package gossip

import (
	"errors"
	"io"
	"log"
	"net"
	"testing"
	"time"
)

func TestStreamsAreLimitedBeforeTheKeyIsChecked(t *testing.T) {
	c := options("a").config(log.New(io.Discard, "", 0), nil)
	tr, err := newTransport(c)
	if err != nil {
		t.Fatal(err)
	}
	defer tr.Shutdown()
	// open returns the accepted end of a stream on which the given number of bytes arrive.
	open := func(size int) net.Conn {
		client, err := net.DialTCP("tcp", nil, &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: c.BindPort})
		if err != nil {
			t.Fatal(err)
		}
		go func() { _, _ = client.Write(make([]byte, size)) }()
		s := <-tr.StreamCh()
		_ = s.SetDeadline(time.Now().Add(testTimeout))
		t.Cleanup(func() { client.Close(); s.Close() })
		return s
	}
	peer := open(100)
	for range 20 {
		if n, err := io.Copy(io.Discard, open(2*maxStreamBytes)); n > maxStreamBytes || !errors.Is(err, errStreamTooLarge) && !errors.Is(err, net.ErrClosed) {
			t.Fatalf("read %d bytes of a large stream: %v", n, err)
		}
	}
	if s := tr.memory.Stats(); s.Used > streamMemory || s.Evicted == 0 {
		t.Errorf("got %+v, want evictions that keep the streams within their memory", s)
	}
	if _, err := io.ReadFull(peer, make([]byte, 100)); err != nil {
		t.Errorf("the peer's stream failed: %v", err)
	}
}
