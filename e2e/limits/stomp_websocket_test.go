package limits

import (
	"encoding/binary"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// wsFrame encodes a WebSocket frame, masked as the protocol requires for a client. The caller supplies the frame's
// first byte, which holds the FIN bit and the opcode.
func wsFrame(first byte, payload string) []byte {
	b := []byte{first}
	if len(payload) < 126 {
		b = append(b, 0x80|byte(len(payload)))
	} else {
		b = binary.BigEndian.AppendUint16(append(b, 0x80|126), uint16(len(payload)))
	}
	mask := []byte{1, 2, 3, 4}
	b = append(b, mask...)
	for i := range len(payload) {
		b = append(b, payload[i]^mask[i%4])
	}
	return b
}

// upgradeRaw performs the WebSocket handshake and returns the raw connection.
func upgradeRaw(t *testing.T, addr string) net.Conn {
	t.Helper()
	conn, err := net.DialTimeout("tcp", addr, harness.StartTimeout)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	if err := conn.SetDeadline(time.Now().Add(harness.StartTimeout)); err != nil {
		t.Fatal(err)
	}
	_, err = io.WriteString(conn, "GET /ws HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"+
		"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: v12.stomp\r\n\r\n")
	if err != nil {
		t.Fatal(err)
	}
	var head []byte
	for one := make([]byte, 1); !strings.HasSuffix(string(head), "\r\n\r\n"); head = append(head, one...) {
		if _, err := io.ReadFull(conn, one); err != nil {
			t.Fatalf("WebSocket handshake failed with %v after reading %q", err, head)
		}
	}
	return conn
}

// TestSTOMPOverOddWebSocketFrames splits a STOMP session into one-byte WebSocket fragments, with pings between them. It
// also sends invalid WebSocket frames.
func TestSTOMPOverOddWebSocketFrames(t *testing.T) {
	tier.Integration(t)
	n := harness.StartNode(t, "--memory")
	session := "CONNECT\naccept-version:1.2\nhost:x\n\n\x00SEND\ndestination:/queue/q\nreceipt:r\n\nhi\x00DISCONNECT\nreceipt:end\n\n\x00"
	var pieces []byte
	for i := range len(session) {
		first := byte(0) // opcode of a continuation frame
		if i == 0 {
			first = 1 // opcode of a text frame
		}
		if i == len(session)-1 {
			first |= 0x80
		}
		pieces = append(pieces, wsFrame(first, session[i:i+1])...)
		if i%10 == 5 {
			pieces = append(pieces, wsFrame(0x89, "ping")...)
		}
	}
	for name, c := range map[string]struct {
		wire []byte
		want string
	}{
		"fragments and pings":  {pieces, "receipt-id:end"},
		"no mask":              {[]byte{0x82, 1, 'x'}, "\x88"},
		"an unknown opcode":    {wsFrame(0x85, "x"), "\x88"},
		"a large ping":         {wsFrame(0x89, strings.Repeat("x", 200)), "\x88"},
		"a ping in fragments":  {wsFrame(0x09, "x"), "\x88"},
		"a continuation first": {wsFrame(0x80, "x"), "\x88"},
		"a close":              {wsFrame(0x88, "\x03\xe8"), "\x88"},
		"no STOMP":             {wsFrame(0x82, "\x01\x02\n\n\x00"), "Not connected"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			conn := upgradeRaw(t, n.WS)
			if _, err := conn.Write(c.wire); err != nil && !closedByPeer(err) {
				t.Fatal(err)
			}
			var got []byte
			for one := make([]byte, 1); !strings.HasSuffix(string(got), c.want); got = append(got, one...) {
				if _, err := io.ReadFull(conn, one); err != nil {
					t.Fatalf("got %q and then %v, want %q", got, err, c.want)
				}
			}
		})
	}
	t.Run("still healthy", func(t *testing.T) {
		p := harness.DialSTOMP(t, n.STOMP)
		p.Must(t, "SEND", "x", "destination", "/queue/q")
	})
}
