package sqs

import (
	"bufio"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/internal/testing/tier"
)

// waitUnbuffered waits until the server no longer holds any large response in memory.
func waitUnbuffered(t *testing.T, s *server) {
	t.Helper()
	for end := time.Now().Add(time.Minute); s.buffered.Load() != 0; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%d bytes are still buffered, want 0", s.buffered.Load())
		}
	}
}

// largeMessages starts a server whose queue "q" holds n messages of the given size. The returned function
// sends a request on a new connection.
func largeMessages(t *testing.T, n, size int) (s *server, roundTrip func(action, body string) string, address string) {
	s = newTestServer(t, frontendtest.NewEngine(t), Config{})
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	serve(t, s, unbuffered{ln})
	address = ln.Addr().String()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	br := bufio.NewReader(conn)
	roundTrip = func(action, body string) string {
		t.Helper()
		if _, err := conn.Write([]byte(jsonRequest(action, body))); err != nil {
			t.Fatal(err)
		}
		a, got := readResponse(t, br)
		if a.StatusCode != 200 {
			t.Fatalf("%s returned %d %s, want 200", action, a.StatusCode, got)
		}
		return got
	}
	roundTrip("CreateQueue", `{"QueueName":"q"}`)
	for range n {
		roundTrip("SendMessage", fmt.Sprintf(`{"QueueUrl":"q","MessageBody":"%s"}`, strings.Repeat("x", size)))
	}
	return s, roundTrip, address
}

// unbuffered is a listener whose connections have small kernel send buffers, so that writes block when the client does
// not read.
type unbuffered struct{ net.Listener }

func (l unbuffered) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		err = c.(*net.TCPConn).SetWriteBuffer(64 << 10)
	}
	return c, err
}

const receiveTen = `{"QueueUrl":"q","MaxNumberOfMessages":10,"VisibilityTimeout":0}`

func countMessages(response string) int { return strings.Count(response, `"MessageId"`) }

func TestBufferLimitShrinksReceives(t *testing.T) {
	s, roundTrip, _ := largeMessages(t, 10, 100_000)
	if n := countMessages(roundTrip("ReceiveMessage", receiveTen)); n != 10 {
		t.Errorf("ReceiveMessage returned %d messages, want 10", n)
	}
	waitUnbuffered(t, s)
	s.buffered.Add(maxBufferedBytes)
	if n := countMessages(roundTrip("ReceiveMessage", receiveTen)); n != 1 {
		t.Errorf("with maxBufferedBytes already in use, ReceiveMessage returned %d messages, want 1", n)
	}
	s.buffered.Add(-maxBufferedBytes)
	waitUnbuffered(t, s)
	if n := countMessages(roundTrip("ReceiveMessage", receiveTen)); n != 10 {
		t.Errorf("after the response buffers were freed, ReceiveMessage returned %d messages, want 10", n)
	}
	waitUnbuffered(t, s)
}

// Even when large responses have used up maxBufferedBytes, a receive with a small response still gets all its messages.
func TestSmallResponsesIgnoreBufferLimit(t *testing.T) {
	s, roundTrip, _ := largeMessages(t, 10, 1000)
	s.buffered.Add(maxBufferedBytes)
	if n := countMessages(roundTrip("ReceiveMessage", receiveTen)); n != 10 {
		t.Errorf("ReceiveMessage returned %d small messages, want 10", n)
	}
	s.buffered.Add(-maxBufferedBytes)
	waitUnbuffered(t, s)
}

// Clients request large responses and never read them. When those clients disconnect, the server must free the buffered
// responses.
func TestUnreadResponsesAreFreed(t *testing.T) {
	tier.NoRace(t)
	s, roundTrip, address := largeMessages(t, 10, 800_000)
	// The test needs responses that contain all ten messages. The first receive may return fewer, because the core
	// limits how many bytes of new messages it reads from the store at once. That limit does not apply to messages that
	// were received before. Repeat the receive until one response has all ten.
	for tries := 0; countMessages(roundTrip("ReceiveMessage", receiveTen)) < 10; tries++ {
		if tries == 100 {
			t.Fatal("after 100 attempts, ReceiveMessage has never returned all 10 messages in one response")
		}
	}
	var conns []net.Conn
	for range 4 {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		// Keep the kernel from buffering the whole response.
		if err := conn.(*net.TCPConn).SetReadBuffer(4 << 10); err != nil {
			t.Fatal(err)
		}
		if _, err := conn.Write([]byte(jsonRequest("ReceiveMessage", receiveTen))); err != nil {
			t.Fatal(err)
		}
		conns = append(conns, conn)
	}
	for end := time.Now().Add(time.Minute); s.buffered.Load() < 4*4_000_000; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("the server has buffered only %d bytes for four unread responses, want at least 4 MB for each", s.buffered.Load())
		}
	}
	for _, conn := range conns {
		_ = conn.Close()
	}
	waitUnbuffered(t, s)
}

// If a client disconnects while reading a large short-poll response, the messages in the response become visible again.
func TestInterruptedResponseReleasesMessages(t *testing.T) {
	_, roundTrip, address := largeMessages(t, 5, 800_000)
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	if err := conn.(*net.TCPConn).SetReadBuffer(4 << 10); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Write([]byte(jsonRequest("ReceiveMessage", `{"QueueUrl":"q","MaxNumberOfMessages":10}`))); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Read(make([]byte, 1000)); err != nil {
		t.Fatal(err)
	}
	if err := conn.Close(); err != nil {
		t.Fatal(err)
	}
	// Each poll is shorter than the visibility timeout. A poll can therefore get a message only if the server released
	// the message early.
	for range 5 {
		if n := countMessages(roundTrip("ReceiveMessage", `{"QueueUrl":"q","WaitTimeSeconds":20}`)); n != 1 {
			t.Fatal("received no message, want the server to release the messages that it could not deliver")
		}
	}
}
