package sqs

import (
	"crypto/md5"
	"fmt"
	"testing"
)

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
