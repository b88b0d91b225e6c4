package harness

import (
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/leasemq/broker/frontends/stomp/frame"
)

// STOMPClient is a single-connection STOMP 1.2 client that never retries or acknowledges on its own, so tests
// know exactly which frames were confirmed. It is not safe for concurrent use.
type STOMPClient struct {
	Conn     net.Conn
	reader   *frame.Reader
	count    int          // number of receipts requested by Do
	Buffered []STOMPFrame // messages read while waiting for a RECEIPT
}

// STOMPFrame is a received frame.
type STOMPFrame struct {
	Command string
	Headers map[string]string // first value of each header
	Body    string
}

// DialSTOMP connects to addr and logs in with a CONNECT frame. The pairs argument adds headers to that frame, as
// alternating names and values.
func DialSTOMP(t *testing.T, addr string, pairs ...string) *STOMPClient {
	t.Helper()
	p, err := TryDialSTOMP(t, addr, pairs...)
	if err != nil {
		t.Fatalf("connect: %v", err)
	}
	return p
}

// TryDialSTOMP connects a STOMP client. Unlike DialSTOMP, it returns an error instead of failing the test.
func TryDialSTOMP(t *testing.T, addr string, pairs ...string) (*STOMPClient, error) {
	conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", addr)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { _ = conn.Close() })
	return ConnectSTOMP(conn, pairs...)
}

// ConnectSTOMP logs in on an open connection.
func ConnectSTOMP(conn net.Conn, pairs ...string) (*STOMPClient, error) {
	p := &STOMPClient{Conn: conn}
	p.reader = frame.NewReader(conn, frame.Limits{
		CommandBytes: 32,
		HeaderBytes:  256 << 10,
		Headers:      1024,
		BodyBytes:    100 << 20,
	})
	p.reader.SetVersion(frame.V12)
	// The defaults go last, because the first value of a header counts.
	defaults := []string{"accept-version", "1.2", "host", "localhost"}
	if err := p.Write(EncodeSTOMP("CONNECT", "", slices.Concat(pairs, defaults)...)); err != nil {
		return nil, err
	}
	got, err := p.Read()
	if err == nil && got.Command != frame.Connected {
		err = fmt.Errorf("unexpected response to CONNECT: %+v", got)
	}
	return p, err
}

// EncodeSTOMP encodes a frame. Headers are given as name-value pairs.
func EncodeSTOMP(command, body string, pairs ...string) []byte {
	v := frame.V12
	if command == frame.Connect || command == frame.Stomp {
		v = frame.V10 // these frames are never escaped
	}
	b := frame.AppendCommand(nil, command)
	for i := 0; i < len(pairs); i += 2 {
		if pairs[i] != frame.ContentLength {
			b = frame.AppendHeader(b, v, pairs[i], pairs[i+1])
		}
	}
	if body == "" {
		return frame.AppendEnd(b)
	}
	return frame.AppendBody(b, []byte(body))
}

// Write sends encoded frames in a single write.
func (p *STOMPClient) Write(frames ...[]byte) error {
	var all []byte
	for _, f := range frames {
		all = append(all, f...)
	}
	_, err := p.Conn.Write(all)
	return err
}

// Read reads the next frame. For an ERROR frame it also returns a *STOMPError.
func (p *STOMPClient) Read() (STOMPFrame, error) {
	if err := p.Conn.SetReadDeadline(time.Now().Add(STOMPTimeout)); err != nil {
		return STOMPFrame{}, err
	}
	f, err := p.reader.Read()
	if err != nil {
		return STOMPFrame{}, err
	}
	got := STOMPFrame{Command: f.Command, Headers: map[string]string{}, Body: string(f.Body)}
	for _, h := range f.Headers {
		if _, ok := got.Headers[h.Name]; !ok {
			got.Headers[h.Name] = h.Value
		}
	}
	if f.Command == frame.Error {
		return got, &STOMPError{got.Headers["message"], got.Headers["receipt-id"], got.Body}
	}
	return got, nil
}

// STOMPError is an ERROR frame.
type STOMPError struct{ Message, receipt, body string }

// Error returns the "message" header and the body of the ERROR frame.
func (e *STOMPError) Error() string { return fmt.Sprintf("ERROR %s: %s", e.Message, e.body) }

// Do sends a frame and waits for its RECEIPT. MESSAGE frames that arrive first are saved in p.Buffered.
func (p *STOMPClient) Do(command, body string, pairs ...string) error {
	p.count++
	receipt := "r" + strconv.Itoa(p.count)
	if err := p.Write(EncodeSTOMP(command, body, append([]string{"receipt", receipt}, pairs...)...)); err != nil {
		return err
	}
	for {
		got, err := p.Read()
		switch {
		case err != nil:
			return err
		case got.Command == frame.Message:
			p.Buffered = append(p.Buffered, got)
		case got.Headers["receipt-id"] != receipt:
			return fmt.Errorf("%s with receipt %s: unexpected response %+v", command, receipt, got)
		default:
			return nil
		}
	}
}

// Must sends a frame and waits for its receipt. It fails the test on error.
func (p *STOMPClient) Must(t *testing.T, command, body string, pairs ...string) {
	t.Helper()
	if err := p.Do(command, body, pairs...); err != nil {
		t.Fatalf("%s %q: %v", command, pairs, err)
	}
}

// Subscribe subscribes to a queue, using its name as the subscription ID.
func (p *STOMPClient) Subscribe(t *testing.T, queue, ack string, pairs ...string) {
	t.Helper()
	p.Must(t, "SUBSCRIBE", "", append([]string{"id", queue, "destination", "/queue/" + queue, "ack", ack}, pairs...)...)
}

// Next returns the next MESSAGE.
func (p *STOMPClient) Next(t *testing.T) STOMPFrame {
	t.Helper()
	if len(p.Buffered) > 0 {
		m := p.Buffered[0]
		p.Buffered = p.Buffered[1:]
		return m
	}
	got, err := p.Read()
	if errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("no MESSAGE within %v", STOMPTimeout)
	}
	if err != nil || got.Command != frame.Message {
		t.Fatalf("got %+v, error %v; want a MESSAGE", got, err)
	}
	return got
}
