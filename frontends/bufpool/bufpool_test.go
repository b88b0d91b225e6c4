package bufpool

import "testing"

func TestGetReturnsTheAnnouncedCapacityWhateverWasPut(t *testing.T) {
	var p Pool
	for n := 1; n < 2*maxBytes; n += 1 + n/23 {
		for _, n := range []int{n, Size(n), Size(n) + 1} {
			p.Put(make([]byte, n))
			b := p.Get(n)
			if len(b) != 0 || cap(b) != Size(n) || cap(b) < n || cap(b) > n+n/4 {
				t.Fatalf("Get(%d) has length %d and capacity %d; Size = %d", n, len(b), cap(b), Size(n))
			}
			p.Put(b)
		}
	}
}
