package frontends

import (
	"crypto/tls"
	"net"
	"slices"
	"sync"

	"golang.org/x/crypto/cryptobyte"
)

const (
	extensionMaxFragmentLength = 1  // RFC 6066, section 4
	extensionRecordSizeLimit   = 28 // RFC 8449

	minRecordBytes = 64
	maxRecordBytes = 16 << 10
	// maxHelloBytes is how much of a ClientHello is searched. A device that needs small records sends much less.
	maxHelloBytes = 4 << 10
)

// recordLimiter honors a TLS client's request for small records, which package tls ignores. It goes below the TLS server
// to see the ClientHello, because package tls does not reveal the values of extensions.
//
// It leaves handshake records whole. Those of TLS 1.3 are encrypted and cannot be split here. With TLS 1.2, BearSSL reads
// them piecewise at any size, while older versions of Mbed TLS fail on a message that spans records.
type recordLimiter struct {
	net.Conn
	writing sync.Mutex // keeps the records of one write together

	// Only the handshake changes these fields.
	hello  []byte
	parsed bool
	limit  int // plaintext bytes per record; 0 if the client has not asked for small records
}

// Read implements net.Conn.
func (l *recordLimiter) Read(p []byte) (int, error) {
	n, err := l.Conn.Read(p)
	if !l.parsed {
		l.hello = append(l.hello, p[:min(n, maxHelloBytes-len(l.hello))]...)
	}
	return n, err
}

// Write implements net.Conn. The server's first write means that it has read the whole ClientHello.
func (l *recordLimiter) Write(p []byte) (int, error) {
	if !l.parsed {
		l.limit = requestedRecordBytes(helloExtensions(l.hello))
		l.hello = nil
		l.parsed = true
	}
	return l.Conn.Write(p)
}

// NetConn returns the connection that l wraps.
func (l *recordLimiter) NetConn() net.Conn { return l.Conn }

// writeThrough writes p to the TLS server above l, in records that the client can hold.
func (l *recordLimiter) writeThrough(server *tls.Conn, p []byte) (written int, err error) {
	// In some protocols, the server writes before it reads.
	if err := server.Handshake(); err != nil {
		return 0, err
	}
	if l.limit == 0 {
		return server.Write(p)
	}
	l.writing.Lock()
	defer l.writing.Unlock()
	for record := range slices.Chunk(p, l.limit) {
		n, err := server.Write(record)
		written += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

// helloExtensions returns the extensions of the ClientHello in a client's first records, which may be truncated.
func helloExtensions(records cryptobyte.String) cryptobyte.String {
	const typeAndVersion, headerVersionAndRandom = 1 + 2, 4 + 2 + 32
	var hello, skipped cryptobyte.String
	var length uint16
	for records.Skip(typeAndVersion) && records.ReadUint16(&length) {
		n := min(int(length), len(records))
		hello = append(hello, records[:n]...)
		records = records[n:]
	}
	ok := hello.Skip(headerVersionAndRandom) &&
		hello.ReadUint8LengthPrefixed(&skipped) && // session ID
		hello.ReadUint16LengthPrefixed(&skipped) && // cipher suites
		hello.ReadUint8LengthPrefixed(&skipped) && // compression methods
		hello.ReadUint16(&length)
	if !ok {
		return nil
	}
	return hello[:min(int(length), len(hello))]
}

// requestedRecordBytes returns the most plaintext per record that the extensions allow, or 0 if they set no valid limit.
func requestedRecordBytes(extensions cryptobyte.String) (limit int) {
	var kind, size uint16
	var code uint8
	var value cryptobyte.String
	for extensions.ReadUint16(&kind) && extensions.ReadUint16LengthPrefixed(&value) {
		switch {
		case kind == extensionMaxFragmentLength && value.ReadUint8(&code) && code >= 1 && code <= 4:
			limit = 256 << code
		case kind == extensionRecordSizeLimit && value.ReadUint16(&size) && size >= minRecordBytes:
			// This extension overrides the other. Firefox and GnuTLS always send it, with the largest size.
			if size >= maxRecordBytes {
				return 0
			}
			return int(size) - 1 // TLS 1.3 counts the content type too
		}
	}
	return limit
}
