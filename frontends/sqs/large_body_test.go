package sqs

import (
	"bytes"
	"crypto/md5"
	"fmt"
	"testing"

	"github.com/leasemq/broker/frontends/awswire"
)

// The scanners read 32, 8 or 1 bytes at a time, so every byte value is tried at every position.
func TestScannersFindEveryByteAtEveryPosition(t *testing.T) {
	const size = 2*32 + 8 + 3
	for _, filler := range []byte(" !#[]~") {
		for at := range size {
			for c := range 256 {
				b := bytes.Repeat([]byte{filler}, size)
				b[at] = byte(c)
				want := size
				if c < 0x20 || c == '"' || c == '\\' {
					want = at
				}
				if n, ascii := awswire.PlainJSON(b); n != want || ascii != (c < 0x80) {
					t.Fatalf("awswire.PlainJSON(%q) = %d, %v; want a length of %d", b, n, ascii, want)
				}
				if valid := 0x20 <= c && c < 0x80 || c == '\t' || c == '\n' || c == '\r'; awswire.ValidText(b) != valid {
					t.Fatalf("awswire.ValidText(%q) = %v, want %v", b, !valid, valid)
				}
			}
		}
	}
}

// A thousand bodies are enough for some of them to share a slot.
func TestCachedDigestMatchesTheBody(t *testing.T) {
	c := newDigestCache()
	body := make([]byte, minCachedBodyBytes)
	for _, digestOf := range []func(text) digest{c.add, c.sum} {
		for i := range 1000 {
			copy(body[len(body)-4:], fmt.Sprintf("%04d", i))
			if got, want := digestOf(body), fmt.Sprintf("%x", md5.Sum(body)); string(got[:]) != want {
				t.Fatalf("digest of body %d = %s, want %s", i, got, want)
			}
		}
	}
}
