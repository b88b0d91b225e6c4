package command

import (
	"math"
	"strings"
	"testing"

	"github.com/leasemq/broker/configs"
)

func TestPrintedSizesAreAccepted(t *testing.T) {
	for n := int64(0); n < math.MaxInt64/4; n = 3*n + 1 {
		got, err := configs.ParseSize(BytesText(n))
		if err != nil || max(got-n, n-got) > n/20 {
			t.Errorf("%d is printed as %s, which parses as %d (error: %v)", n, BytesText(n), got, err)
		}
	}
	for text, want := range map[string]int64{"1Ki": 1 << 10, "1.5Mi": 3 << 19, "1Gi": 1 << 30, "4.1 MB": 4_100_000} {
		if got, err := configs.ParseSize(text); got != want || err != nil {
			t.Errorf("%s parses as %d (error: %v), want %d", text, got, err, want)
		}
	}
	for _, text := range strings.Fields("1.5 1.5B .5Gi 1.Gi 1.-5Gi 1.2.3Gi 1e3Ki 0.0001Ki 8388608.0Ti -16777216Ti") {
		if got, err := configs.ParseSize(text); err == nil {
			t.Errorf("%s parses as %d, want an error", text, got)
		}
	}
}
