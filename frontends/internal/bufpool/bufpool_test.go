package bufpool

import (
	"runtime"
	"testing"
	"weak"
)

func TestGetReturnsTheAnnouncedCapacityWhateverWasPut(t *testing.T) {
	var p Pool
	for n := 1; n < 2*maxBytes; n += 1 + n/23 {
		for _, n := range []int{n, Size(n), Size(n) + 1} {
			p.Get(n - n/8) // lets the pool accept a buffer in this size class or the one below
			p.Put(make([]byte, n))
			b := p.Get(n)
			if len(b) != 0 || cap(b) != Size(n) || cap(b) < n || cap(b) > n+n/4 {
				t.Fatalf("Get(%d) has length %d and capacity %d; Size = %d", n, len(b), cap(b), Size(n))
			}
			p.Put(b)
		}
	}
}

// Buffers that grew through append have sizes that nobody asks the pool for.
func TestPoolDoesNotKeepBuffersOfUnrequestedSizes(t *testing.T) {
	var p Pool
	p.Get(minBytes)
	b := make([]byte, 100<<10)
	buffer := weak.Make(&b[0])
	p.Put(b)
	runtime.GC()
	if buffer.Value() != nil {
		t.Error("the buffer survived a garbage collection")
	}
	runtime.KeepAlive(&p)
}
