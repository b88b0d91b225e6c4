package stomp

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"strings"
)

// sniffBytes is the number of leading bytes needed to recognize another protocol.
const sniffBytes = 8

// wrongProtocol detects a client that speaks TLS, MQTT, AMQP or HTTP, from the first bytes that it sends. It returns
// the error to show that client, or nil. A valid STOMP command never matches.
func wrongProtocol(first []byte) *fault {
	if len(first) == 0 {
		return nil
	}
	switch first[0] {
	case 0x16: // a TLS handshake record
		return fail("TLS on a plain port",
			"This port serves STOMP without TLS. Disable TLS or connect to stomp.tls_listen.")
	case 0x10: // an MQTT CONNECT packet
		return fail("MQTT on a STOMP port", "This port speaks STOMP, not MQTT.")
	}
	switch {
	case bytes.HasPrefix(first, []byte("AMQP")):
		return fail("AMQP on a STOMP port", "This port speaks STOMP, not AMQP.")
	case isHTTP(first):
		f := fail("HTTP on a STOMP port",
			"This port speaks STOMP over TCP. STOMP over WebSocket is at stomp.ws_listen, SQS at sqs.listen.")
		f.http = true
		return f
	}
	return nil
}

func isHTTP(first []byte) bool {
	method, _, ok := strings.Cut(string(first), " ")
	if !ok {
		return false
	}
	switch method {
	case "GET", "PUT", "POST", "HEAD", "PATCH", "DELETE", "OPTIONS", "PRI":
		return true
	}
	return false
}

// sniff collects the connection's first bytes. It fails if they show that the client speaks a protocol other than
// STOMP.
func (c *conn) sniff(p []byte) error {
	n := min(len(p), sniffBytes-len(c.firstBytes))
	if n <= 0 {
		return nil
	}
	c.firstBytes = append(c.firstBytes, p[:n]...)
	if f := wrongProtocol(c.firstBytes); f != nil {
		return f
	}
	return nil
}

// plaintextError returns an unencrypted error response if err shows that the client did not use TLS on a TLS
// port. Otherwise it returns nil.
func plaintextError(err error) []byte {
	var plain tls.RecordHeaderError
	if !errors.As(err, &plain) || plain.Conn == nil {
		return nil
	}
	f := fail("No TLS on a TLS port", "This port requires TLS.")
	f.http = isHTTP(plain.RecordHeader[:])
	return appendError(nil, 0, f, "")
}

// appendHTTP appends f as an HTTP 400 response.
func (f *fault) appendHTTP(b []byte) []byte {
	text := f.message + ": " + f.detail + "\n"
	return fmt.Appendf(b,
		"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%s",
		len(text), text)
}
