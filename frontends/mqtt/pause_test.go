package mqtt

import (
	"errors"
	"net"
	"os"
	"testing"
	"time"

	"github.com/leasemq/broker/frontends/frontendtest"
)

// pausedSocket has what its peer sent at every other read, and a deadline that has
// passed at the others.
type pausedSocket struct {
	net.Conn
	reads int
}

func (s *pausedSocket) SetReadDeadline(time.Time) error { return nil }

func (s *pausedSocket) Read(p []byte) (int, error) {
	if s.reads++; s.reads%2 == 1 {
		return 0, os.ErrDeadlineExceeded
	}
	return copy(p, "\xC0"), nil
}

// What came while the process was paused is read, but a packet that does not end gets
// no more time for it.
func TestPacketsOfAPauseAreHeard(t *testing.T) {
	s, err := NewServer(frontendtest.NewEngine(t), Options{})
	if err != nil {
		t.Fatal(err)
	}
	c := s.newConn(t.Context(), &pausedSocket{})
	defer c.cancel()
	c.entry, c.silence, c.heard = &entry{}, time.Second, -1
	p := make([]byte, 8)
	if n, err := c.Read(p); n != 1 || err != nil {
		t.Errorf("read %d bytes, error %v", n, err)
	}
	if n, err := c.Read(p); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the rest of the packet: read %d bytes, error %v", n, err)
	}
}
