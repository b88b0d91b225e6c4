// Package bufpool reuses the buffers in which frontends read and write large messages.
//
// A fresh buffer must be cleared and later collected, which costs more than the copy that fills it. Buffers are pooled
// by size, so a connection never holds much more memory than it asked for.
package bufpool

import (
	"math/bits"
	"sync"
	"sync/atomic"
)

// Buffers of minBytes to maxBytes are pooled, in four size classes per power of two.
const (
	minShift = 12
	maxShift = 21
	minBytes = 1 << minShift
	maxBytes = 1 << maxShift
)

// Pool holds unused buffers until the garbage collector frees them. The zero value is ready for concurrent use.
// A nil *Pool allocates every buffer.
type Pool struct {
	classes [4*(maxShift-minShift) + 1]sizeClass
}

type sizeClass struct {
	unused sync.Pool    // holds *[]byte values
	lent   atomic.Int64 // calls to Get minus the buffers that Put has accepted
}

// class returns the index and size of the largest size class that does not exceed n. It requires n >= minBytes.
func class(n int) (index, size int) {
	shift := bits.Len(uint(n)) - 3
	return 4*(shift+2-minShift) + n>>shift&3, n >> shift << shift
}

// Size returns the capacity of the buffer that Get(n) returns. It is at least n, and at most 25% more.
func Size(n int) int {
	if n < minBytes || n > maxBytes {
		return n
	}
	step := 1 << (bits.Len(uint(n)) - 3)
	return (n + step - 1) &^ (step - 1)
}

// Get returns an empty buffer with a capacity of Size(n). The caller owns the buffer. Its spare capacity may contain
// another client's data, so the caller must use only the bytes that it has written.
func (p *Pool) Get(n int) []byte {
	n = Size(n)
	if p != nil && minBytes <= n && n <= maxBytes {
		index, _ := class(n)
		c := &p.classes[index]
		c.lent.Add(1)
		if b, ok := c.unused.Get().(*[]byte); ok {
			return *b
		}
	}
	return make([]byte, 0, n)
}

// Put takes ownership of b, which need not come from Get. No slice of b may be used afterward.
//
// The pool keeps no more buffers of a size than Get has handed out. A surplus buffer would never be reused, but the
// garbage collector would count it as live memory for one more cycle and let the heap grow accordingly.
func (p *Pool) Put(b []byte) {
	if p == nil || cap(b) < minBytes || cap(b) > maxBytes {
		return
	}
	index, size := class(cap(b))
	c := &p.classes[index]
	if c.lent.Add(-1) < 0 {
		c.lent.Add(1)
		return
	}
	empty := b[:0:size]
	c.unused.Put(&empty)
}

// NextSize returns the next size for a full read buffer of n bytes, when the client has announced more data. The size
// depends on the data received so far, so a client cannot claim much memory by announcing a length and sending little.
//
// A small buffer grows eightfold to save reads and copies. A large buffer doubles. From [HugeBytes] on, it grows eightfold
// again, which is enough for any message, so the caller must limit the result to the size that it needs.
func NextSize(n int) int {
	if n >= HugeBytes {
		return 8 * n
	}
	return max(minBytes, min(8*n, 128<<10), 2*n)
}

// HugeBytes is the size from which a read buffer grows to its final size in one step. That saves a copy of the message, and
// keeps concurrent uploads from each holding half of the memory that they need.
const HugeBytes = 16 << 20
