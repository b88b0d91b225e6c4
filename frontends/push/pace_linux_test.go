package push

import (
	"errors"
	"net"
	"os"
	"testing"
	"time"
)

func TestClosingConnectionDoesNotWaitForAKilledClient(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	client, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	socket, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	_ = socket.SetWriteDeadline(time.Now().Add(100 * time.Millisecond))
	if _, err := socket.Write(make([]byte, 64<<20)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("writing to a client that does not read: got %v, want a timeout", err)
	}
	_ = client.Close() // resets the connection, because there is unread input

	done := make(chan struct{})
	go func() {
		defer close(done)
		(&Server{ctx: t.Context()}).awaitSent(socket)
	}()
	select {
	case <-done:
	case <-time.After(StallTimeout / 2):
		t.Error("still waiting for output that can never be sent")
	}
}
