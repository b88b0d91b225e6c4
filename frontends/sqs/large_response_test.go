package sqs

import (
	"bufio"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/frontends/frontendtest"
)

// unreadEnds waits until no large answer is counted.
func unreadEnds(t *testing.T, s *server) {
	t.Helper()
	for end := time.Now().Add(time.Minute); s.buffered.Load() != 0; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%d bytes are counted, and nothing is left to read", s.buffered.Load())
		}
	}
}

// largeMessages serves a queue q with n messages of size bytes, and returns a
// function that does one request on a connection of its own.
func largeMessages(t *testing.T, n, size int) (s *server, ask func(action, body string) string, address string) {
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
	ask = func(action, body string) string {
		t.Helper()
		if _, err := conn.Write([]byte(jsonRequest(action, body))); err != nil {
			t.Fatal(err)
		}
		a, got := readAnswer(t, br)
		if a.StatusCode != 200 {
			t.Fatalf("%s: %d %s", action, a.StatusCode, got)
		}
		return got
	}
	ask("CreateQueue", `{"QueueName":"q"}`)
	for range n {
		ask("SendMessage", fmt.Sprintf(`{"QueueUrl":"q","MessageBody":"%s"}`, strings.Repeat("x", size)))
	}
	return s, ask, address
}

// unbuffered has the system take little of an answer that the peer does not read.
type unbuffered struct{ net.Listener }

func (l unbuffered) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		err = c.(*net.TCPConn).SetWriteBuffer(64 << 10)
	}
	return c, err
}

const receiveTen = `{"QueueUrl":"q","MaxNumberOfMessages":10,"VisibilityTimeout":0}`

func messagesOf(answer string) int { return strings.Count(answer, `"MessageId"`) }

func TestUnreadAnswersBoundReceives(t *testing.T) {
	s, ask, _ := largeMessages(t, 10, 100_000)
	if n := messagesOf(ask("ReceiveMessage", receiveTen)); n != 10 {
		t.Errorf("a receive gave %d messages, want 10", n)
	}
	unreadEnds(t, s)
	s.buffered.Add(maxBufferedBytes)
	if n := messagesOf(ask("ReceiveMessage", receiveTen)); n != 1 {
		t.Errorf("without room a receive gave %d messages, want 1", n)
	}
	s.buffered.Add(-maxBufferedBytes)
	unreadEnds(t, s)
	if n := messagesOf(ask("ReceiveMessage", receiveTen)); n != 10 {
		t.Errorf("with room again a receive gave %d messages, want 10", n)
	}
	unreadEnds(t, s)
}

// TestSmallAnswersAreNotBounded wants the usual receive to go on whatever large
// answers there are.
func TestSmallAnswersAreNotBounded(t *testing.T) {
	s, ask, _ := largeMessages(t, 10, 1000)
	s.buffered.Add(maxBufferedBytes)
	if n := messagesOf(ask("ReceiveMessage", receiveTen)); n != 10 {
		t.Errorf("a receive of small messages gave %d, want 10", n)
	}
	s.buffered.Add(-maxBufferedBytes)
	unreadEnds(t, s)
}

// TestAnswersThatNobodyReadsAreLetGo closes connections over large answers.
func TestAnswersThatNobodyReadsAreLetGo(t *testing.T) {
	s, ask, address := largeMessages(t, 10, 800_000)
	// The tail is read in pages of fewer bytes; what has come back is not.
	for tries := 0; messagesOf(ask("ReceiveMessage", receiveTen)) < 10; tries++ {
		if tries == 100 {
			t.Fatal("no receive gives all messages")
		}
	}
	var conns []net.Conn
	for range 4 {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		// The system must not take the whole answer.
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
			t.Fatalf("%d bytes are counted while four answers wait", s.buffered.Load())
		}
	}
	for _, conn := range conns {
		_ = conn.Close()
	}
	unreadEnds(t, s)
}

// TestAnswersThatBreakOffAreGivenBack has a client go while it reads a large answer to
// a short poll: it cannot have the messages, which are there for the next one.
func TestAnswersThatBreakOffAreGivenBack(t *testing.T) {
	_, ask, address := largeMessages(t, 5, 800_000)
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
	for range 5 { // each within less than the visibility timeout
		if n := messagesOf(ask("ReceiveMessage", `{"QueueUrl":"q","WaitTimeSeconds":20}`)); n != 1 {
			t.Fatal("what a client did not read is still in flight")
		}
	}
}
