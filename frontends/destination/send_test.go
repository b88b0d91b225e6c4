package destination

import "testing"

func TestTotalBytesDoesNotOverflow(t *testing.T) {
	for _, targets := range []int{128, 256} {
		o := Outgoing{Targets: make([]Target, targets)}
		if got := o.TotalBytes(16 << 20); got <= maxTxBytes {
			t.Errorf("%d copies of 16 MiB count as %d bytes, which a transaction would accept", targets, got)
		}
	}
}
