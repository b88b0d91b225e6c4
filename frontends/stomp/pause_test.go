package stomp

import (
	"net"
	"os"
	"testing"
	"time"

	"github.com/leasemq/broker/frontends/frontendtest"
)

// pausedSocket has what its peer sent, and a deadline that passed in the meantime.
type pausedSocket struct {
	net.Conn
	reads int
}

func (s *pausedSocket) SetReadDeadline(time.Time) error { return nil }

func (s *pausedSocket) Read(p []byte) (int, error) {
	if s.reads++; s.reads == 1 {
		return 0, os.ErrDeadlineExceeded
	}
	return copy(p, "\n"), nil
}

// Heart-beats that came while the process was paused are heard.
func TestHeartBeatsOfAPauseAreHeard(t *testing.T) {
	s, err := NewServer(frontendtest.NewEngine(t), Options{Logger: quiet()})
	if err != nil {
		t.Fatal(err)
	}
	c := s.newConn(t.Context(), &pausedSocket{})
	defer c.cancel()
	c.loggedIn, c.readTimeout = true, time.Second
	if n, err := c.Read(make([]byte, 8)); n != 1 || err != nil {
		t.Errorf("read %d bytes, error %v", n, err)
	}
}
