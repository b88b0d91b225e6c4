package relay

import (
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/iotest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasemq/broker/frontends"
)

func clientRoom(server net.Conn) int64 {
	room, _ := frontends.Unwrap(server).(*socket).ClientRoom()
	return room
}

func TestPrimaryLearnsTheRoomOfARelayedClient(t *testing.T) {
	p := startRelaying(t)
	client, server := p.connect(t)
	var reading sync.WaitGroup
	reading.Go(func() { _, _ = io.Copy(io.Discard, server) })
	defer reading.Wait()
	defer server.Close()

	piece := strings.Repeat("x", 1<<10)
	written := 0
	for idle := 0; idle < 200 && written < 64<<20; idle++ {
		if clientRoom(server) > 0 {
			send(t, server, piece)
			written += len(piece)
			idle = 0
		} else {
			time.Sleep(time.Millisecond)
		}
	}
	eventually(t, "nearly all output has reached the client's socket", func() bool {
		unread := 0
		_ = control(client, func(fd int) { unread, _ = unix.IoctlGetInt(fd, unix.SIOCINQ) })
		return written-unread <= 8<<10
	})
	receive(t, client, strings.Repeat("x", written))
	eventually(t, "the client has room again", func() bool { return clientRoom(server) > 0 })
}

func TestReportsAreNotMistakenForData(t *testing.T) {
	for name, reader := range map[string]func(io.Reader) io.Reader{
		"large reads": func(r io.Reader) io.Reader { return r },
		"small reads": iotest.OneByteReader,
	} {
		t.Run(name, func(t *testing.T) {
			client, server := startRelaying(t).connect(t)
			clientRoom(server)
			for size := 1; size < 3*reportBytes; size++ {
				data := strings.Repeat("x", size)
				send(t, server, data) // causes a report
				receive(t, client, data)
				send(t, client, data)
				got := make([]byte, size)
				if _, err := io.ReadFull(reader(server), got); err != nil || string(got) != data {
					t.Fatalf("the primary read %q (error %v), want %q", got, err, data)
				}
			}
		})
	}
}
