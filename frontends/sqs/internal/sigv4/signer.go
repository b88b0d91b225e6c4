package sigv4

import (
	"crypto/hmac"
	"crypto/sha256"
	"hash"
	"strings"
	"sync"
)

// scopeEnd is the last part of a credential scope. The scope says when and where a signature applies, as in
// "20150830/us-east-1/sqs/aws4_request".
const scopeEnd = "aws4_request"

// signer holds the signing key derived from a secret, date, region and service.
type signer struct{ macs sync.Pool } // holds hash.Hash values

func newSigner(secret string, date, region, service []byte) *signer {
	key := []byte("AWS4" + secret)
	for _, part := range [][]byte{date, region, service, []byte(scopeEnd)} {
		h := hmac.New(sha256.New, key)
		h.Write(part)
		key = h.Sum(nil)
	}
	return &signer{macs: sync.Pool{New: func() any { return hmac.New(sha256.New, key) }}}
}

// sign computes the HMAC of the text and writes it to the bytes that follow dst, in the spare capacity of that slice.
// The caller must provide sha256.Size bytes of spare capacity. With less, the result is lost.
func (s *signer) sign(dst, text []byte) {
	h := s.macs.Get().(hash.Hash)
	h.Reset()
	h.Write(text)
	h.Sum(dst)
	s.macs.Put(h)
}

// maxSigners limits the number of cached signing keys. There is one for each access key, day, region and service in use.
const maxSigners = 1024

// cache stores signers to avoid deriving a key for every request.
type cache struct {
	mu sync.RWMutex
	m  map[cacheKey]*signer
}

type cacheKey struct{ id, date, region, service string }

func (k *cache) get(c *Claim) (*signer, bool) {
	k.mu.RLock()
	defer k.mu.RUnlock()
	s, ok := k.m[cacheKey{c.key.id, view(c.date), view(c.region), view(c.service)}]
	return s, ok
}

func (k *cache) put(c *Claim, s *signer) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.m == nil || len(k.m) >= maxSigners {
		// If the cache is full, discard every entry. Signing keys change daily, so most entries are obsolete anyway.
		k.m = make(map[cacheKey]*signer)
	}
	k.m[cacheKey{c.key.id, strings.Clone(view(c.date)), strings.Clone(view(c.region)), string(c.service)}] = s
}
