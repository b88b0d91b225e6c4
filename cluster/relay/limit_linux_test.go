package relay

import (
	"bytes"
	"io"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/leasemq/broker/frontends"
)

func TestLimitedStandbyHoldsLittleOutput(t *testing.T) {
	p := startRelaying(t)
	client, server := p.connect(t)
	frontends.Unwrap(server).(*socket).LimitBuffering()
	const fastBytes = 8 << 20 // would make the kernel grow the link's receive buffer
	output := bytes.Repeat([]byte("leasemq!"), 4*fastBytes/8)
	if err := client.SetReadBuffer(64 << 10); err != nil {
		t.Fatal(err)
	}
	written := make(chan struct{})
	go func() {
		defer close(written)
		_, _ = server.Write(output) // fails when the test closes the connection
	}()
	defer func() {
		_ = frontends.Unwrap(server).Close()
		<-written
	}()

	got := make([]byte, fastBytes)
	if _, err := io.ReadFull(client, got); err != nil || !bytes.Equal(got, output[:fastBytes]) {
		t.Fatalf("the client did not get the output unchanged (error %v)", err)
	}
	var link frontends.TCPState
	unchanged := 0
	eventually(t, "the link stalls", func() bool {
		before := link
		link, _ = frontends.ReadTCPState(server)
		if link != before {
			unchanged = 0
		}
		unchanged++
		return unchanged > 20
	})
	var unread int
	if err := control(client, func(fd int) { unread, _ = unix.IoctlGetInt(fd, unix.SIOCINQ) }); err != nil {
		t.Fatal(err)
	}
	const maxHeld, tlsOverhead = 128 << 10, 20 << 10
	if held := int(link.Acked) - fastBytes - unread - tlsOverhead; held > maxHeld {
		t.Errorf("the standby holds %d bytes, want at most %d", held, maxHeld)
	}
}

func TestLimitSignalNeverReachesTheClient(t *testing.T) {
	p := startRelaying(t)
	client, server := p.connect(t)
	send(t, server, "before")
	frontends.Unwrap(server).(*socket).LimitBuffering()
	send(t, server, "after")
	receive(t, client, "beforeafter")
}
