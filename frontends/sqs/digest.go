package sqs

import (
	"crypto/md5"
	"encoding/hex"
	"hash/maphash"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// digest is a hex-encoded MD5 checksum for the client to verify. The zero value means absent.
type digest [2 * md5.Size]byte

// digests holds the checksums of a sent message.
type digests struct {
	body       digest
	attributes digest
	system     digest
}

func (d *digest) isZero() bool { return d[0] == 0 }

func (d *digest) set(b []byte) {
	sum := md5.Sum(b)
	hex.Encode(d[:], sum[:])
}

const (
	minCachedBodyBytes = 4 << 10 // the digest of a smaller body is cheap to compute again
	cachedDigests      = 1 << 14
)

// digestCache remembers the digests of recent large bodies, so that a receive need not repeat the MD5 computation of
// the send. A new entry replaces the one in its slot.
//
// The key is a randomly seeded hash of the whole body, which is many times faster than MD5. A message ID would not be a
// safe key, because an interceptor can change the body after the send has computed its digest.
type digestCache struct {
	seed  maphash.Seed
	slots [cachedDigests]atomic.Pointer[cachedDigest]
}

type cachedDigest struct {
	key uint64
	sum digest
}

func newDigestCache() *digestCache { return &digestCache{seed: maphash.MakeSeed()} }

// add computes the digest of body and remembers it. It never reads the cache, so a sender cannot tell from the response
// time whether another client has sent the same body.
func (c *digestCache) add(body text) (d digest) {
	d.set(body)
	if len(body) >= minCachedBodyBytes {
		key := maphash.Comparable(c.seed, body.view())
		c.slots[key%cachedDigests].Store(&cachedDigest{key, d})
	}
	return d
}

// sum returns the digest of body, from the cache if possible.
func (c *digestCache) sum(body text) digest {
	if len(body) >= minCachedBodyBytes {
		key := maphash.Comparable(c.seed, body.view())
		if e := c.slots[key%cachedDigests].Load(); e != nil && e.key == key {
			return e.sum
		}
	}
	return c.add(body)
}

// digestField writes a digest to the response as the named field. A zero digest is omitted.
func (w *responseWriter) digestField(name string, d *digest) {
	if d.isZero() {
		return
	}
	w.beginPlain(name)
	w.b = append(w.b, d[:]...)
	w.endPlain(name)
}

// digestAttributes returns the MD5 digest of the attributes at the given indexes. As a side effect, it sorts the
// indexes by attribute name.
func (req *request) digestAttributes(attributes []core.Attribute, order []int) (d digest) {
	if len(order) == 0 {
		return d
	}
	slices.SortFunc(order, func(a, b int) int { return strings.Compare(attributes[a].Name, attributes[b].Name) })
	b := req.scratch[:0]
	for _, i := range order {
		b = awswire.AppendSummed(b, &attributes[i])
	}
	req.scratch = b
	d.set(b)
	return d
}
