package stomp

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"testing"
	"time"

	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

func TestConformance(t *testing.T) { conformanceSuite().Run(t) }

func conformanceSuite() frontendtest.Suite {
	const maxBody = 1 << 20
	return frontendtest.Suite{
		New: func() frontendtest.Plugin { return New() },
		Dial: func(t testing.TB, address string) frontendtest.Peer {
			p, err := dialPeer(address)
			if err != nil {
				t.Fatal(err)
			}
			return p
		},
		MaxMessageBytes: maxBody,
	}
}

// peer is a minimal STOMP 1.2 client.
type peer struct {
	conn    net.Conn
	reader  *frame.Reader
	n       int
	waiting []frontendtest.Message // received, but not yet returned by Receive
	subs    map[string]bool
}

func dialPeer(address string) (*peer, error) {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return nil, err
	}
	return connectPeer(conn)
}

// connectPeer sends CONNECT over conn. The extra arguments add headers to that frame, as alternating names and values.
func connectPeer(conn net.Conn, extra ...string) (*peer, error) {
	p := &peer{conn: conn, subs: map[string]bool{}}
	p.reader = frame.NewReader(conn, frame.Limits{CommandBytes: 32, HeaderBytes: 64 << 10, Headers: 128, BodyBytes: 16 << 20})
	if err := p.write(&frame.Frame{Command: frame.Connect, Headers: headers(append(extra, "accept-version", "1.2", "host", "localhost")...)}); err != nil {
		return nil, err
	}
	if f, err := p.read(); err != nil || f.Command != frame.Connected {
		return nil, fmt.Errorf("want CONNECTED, got frame %v, error %w", f, err)
	}
	p.reader.SetVersion(frame.V12)
	return p, nil
}

func headers(pairs ...string) (out []frame.Header) {
	for i := 0; i < len(pairs); i += 2 {
		out = append(out, frame.Header{Name: pairs[i], Value: pairs[i+1]})
	}
	return out
}

// appendFrame appends f in the encoding of STOMP 1.2.
func appendFrame(b []byte, f *frame.Frame) []byte {
	v := frame.V12
	if f.Command == frame.Connect || f.Command == frame.Stomp {
		v = frame.V10 // these frames are never escaped
	}
	b = frame.AppendCommand(b, f.Command)
	for _, h := range f.Headers {
		if h.Name != frame.ContentLength {
			b = frame.AppendHeader(b, v, h.Name, h.Value)
		}
	}
	if len(f.Body) == 0 {
		return frame.AppendEnd(b)
	}
	return frame.AppendBody(b, f.Body)
}

func (p *peer) write(f *frame.Frame) error {
	_, err := p.conn.Write(appendFrame(nil, f))
	return err
}

// do sends a frame and waits for its receipt.
func (p *peer) do(f *frame.Frame) error {
	p.n++
	receipt := strconv.Itoa(p.n)
	f.Headers = append(f.Headers, headers("receipt", receipt)...)
	if err := p.write(f); err != nil {
		return err
	}
	for {
		got, err := p.read()
		if err != nil {
			return err
		}
		if got.Command == frame.Receipt && got.Get("receipt-id") == receipt {
			return nil
		}
	}
}

// read returns the next frame. A MESSAGE frame is also saved for Receive. An ERROR frame is returned as a Go error.
func (p *peer) read() (*frame.Frame, error) {
	f, err := p.reader.Read()
	if err != nil {
		return nil, err
	}
	switch f.Command {
	case frame.Error:
		return nil, fmt.Errorf("ERROR: %s: %s", f.Get("message"), f.Body)
	case frame.Message:
		p.waiting = append(p.waiting, frontendtest.Message{
			Queue: f.Get("subscription"), Body: append([]byte(nil), f.Body...), Redelivered: f.Get("redelivered") == "true", Token: f.Get("ack"),
		})
	}
	return f, nil
}

func (p *peer) Send(queue string, body []byte) error {
	return p.do(&frame.Frame{Command: frame.Send, Headers: headers("destination", "/queue/"+queue), Body: body})
}

func (p *peer) Receive(queue string, wait time.Duration) (frontendtest.Message, bool, error) {
	if !p.subs[queue] {
		p.subs[queue] = true
		err := p.do(&frame.Frame{Command: frame.Subscribe, Headers: headers(
			"id", queue, "destination", "/queue/"+queue, "ack", "client-individual", "prefetch-count", "1")})
		if err != nil {
			return frontendtest.Message{}, false, err
		}
	}
	if err := p.conn.SetReadDeadline(time.Now().Add(wait)); err != nil {
		return frontendtest.Message{}, false, err
	}
	defer func() { _ = p.conn.SetReadDeadline(time.Time{}) }()
	for len(p.waiting) == 0 {
		var timeout net.Error
		if _, err := p.read(); errors.As(err, &timeout) && timeout.Timeout() {
			return frontendtest.Message{}, false, nil
		} else if err != nil {
			return frontendtest.Message{}, false, err
		}
	}
	m := p.waiting[0]
	p.waiting = p.waiting[1:]
	return m, true, nil
}

func (p *peer) Ack(m frontendtest.Message) error {
	return p.do(&frame.Frame{Command: frame.Ack, Headers: headers("id", m.Token)})
}

func (p *peer) HangUp() { _ = p.conn.Close() }
