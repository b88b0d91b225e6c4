package mqtt

import (
	"net"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/frontends/frontendtest"
)

func TestKeepAliveDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := keepAlive{timeout: time.Minute}
		k.deadline()
		time.Sleep(time.Second)
		k.progress(progressBytes - 1)
		equal(t, "time left after little progress", time.Until(k.deadline()), 59*time.Second)
		k.progress(1)
		time.Sleep(time.Hour)
		equal(t, "time left after enough progress and a broker delay", time.Until(k.deadline()), time.Minute)
		equal(t, "disabled deadline", new(keepAlive).deadline(), time.Time{})
	})
}

// pausedSocket simulates a broker process that is paused past its read deadline. Every other call to Read times out,
// even if data is available.
type pausedSocket struct {
	net.Conn
	reads int
}

func (s *pausedSocket) Read(p []byte) (int, error) {
	s.reads++
	if s.reads%2 == 0 {
		return 0, os.ErrDeadlineExceeded
	}
	return s.Conn.Read(p)
}

type pausedListener struct{ net.Listener }

func (l pausedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return &pausedSocket{Conn: conn}, err
}

// This test simulates a broker process that is paused until after a client's keep-alive deadline. If a complete packet
// arrived during the pause, the connection must stay open. If only part of a packet arrived, the connection must time
// out.
func TestKeepAliveToleratesProcessPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ln := frontendtest.NewPipeListener()
		serveOn(t, "mqtt", pausedListener{ln})
		p := newPeer(ln.Dial(t))
		defer p.HangUp()
		must(t, p.connect("v=5 clean keepalive=600"))
		time.Sleep(time.Millisecond)
		must(t, p.write("PINGREQ"))
		_, err := p.await(packets.Pingresp, testTimeout)
		must(t, err)
		must(t, p.write("HEX c0"))
		if _, err := p.read(time.Millisecond); err == nil || !strings.HasPrefix(err.Error(), "disconnected: 8d") {
			t.Errorf("got %v, want an immediate keep-alive timeout", err)
		}
	})
}
