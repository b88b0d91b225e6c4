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

func TestNormalize(t *testing.T) {
	for typed, want := range map[string]string{
		"50/s": "50/s", "600/m": "600/m", "10/min": "10/m", "0.5/s": "30/m", ".5/sec": "30/m", "2.0/s": "2/s", "010/s": "10/s",
		"0.01/s": "36/h", "1.5 / minute": "90/h", "100/hour": "100/h",
	} {
		if got, err := Normalize(typed); got != want || err != nil {
			t.Errorf("Normalize(%q) = %q, %v; want %q", typed, got, err, want)
		}
	}
	for _, typed := range []string{"50", "0/s", "0.0/s", "-1/s", "0.5/h", "0.333/s", "1000001/s", "5/d", "1,5/s", "1e3/s", "5/ms"} {
		if _, err := Normalize(typed); err == nil || !strings.Contains(err.Error(), strconv.Quote(typed)) {
			t.Errorf("Normalize(%q) returned %v, want an error that names the value", typed, err)
		}
	}
}

func TestPerSecond(t *testing.T) {
	for typed, want := range map[string]int{"0": 0, "10": 10, "10/s": 10, "600/min": 10, "3600/h": 1} {
		if got, err := PerSecond(typed); got != want || err != nil {
			t.Errorf("PerSecond(%q) = %d, %v; want %d", typed, got, err, want)
		}
	}
	for _, typed := range []string{"", "10/min", "1.5/s", "fast"} {
		if got, err := PerSecond(typed); err == nil {
			t.Errorf("PerSecond(%q) = %d, want an error", typed, got)
		}
	}
}

func FuzzNormalize(f *testing.F) {
	f.Add("0.5/s")
	f.Fuzz(func(t *testing.T, typed string) {
		stored, err := Normalize(typed)
		if err != nil {
			return
		}
		if again, err := Normalize(stored); again != stored || err != nil {
			t.Errorf("%q became %q, and then %q (error %v)", typed, stored, again, err)
		}
	})
}
