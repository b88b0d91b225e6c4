package deliveryrate

import (
	"strconv"
	"strings"
	"testing"
	"time"
)

func TestInterval(t *testing.T) {
	for rate, want := range map[string]time.Duration{
		"": 0, "50/s": 20 * time.Millisecond, "3/s": 333_333_334, "600/m": 100 * time.Millisecond, "1/h": time.Hour,
		"1000000/s": time.Microsecond,
	} {
		if got, err := Interval(rate); got != want || err != nil {
			t.Errorf("Interval(%q) = %v, %v; want %v", rate, got, err, want)
		}
	}
	for _, rate := range []string{"50", "0/s", "-1/s", "+1/s", "0.5/s", "1000001/s", "1/d", "/s", "5/s/s", "5 /s"} {
		if _, err := Interval(rate); err == nil || !strings.Contains(err.Error(), strconv.Quote(rate)) {
			t.Errorf("Interval(%q) returned %v, want an error that names the value", rate, err)
		}
	}
}
