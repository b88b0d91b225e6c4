package configs_test

import (
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/configs"
)

func TestParseTime(t *testing.T) {
	want := time.Date(2027, 1, 9, 9, 0, 0, 0, time.UTC)
	for _, text := range []string{
		"2027-01-09T09:00:00Z", "2027-01-09 09:00:00+00:00", "2027-01-09t09:00:00z", "2027-01-09 10:00:00.000000000+01:00",
		"2027-01-09T10:00:00,000+01:00", "2027-01-09 10:00:00 +0100", "2027-01-09 04:00:00-05", "2027-01-09T14:30+05:30",
		"2027-01-09 09:00:00 UTC", "1799485200000",
	} {
		if got, err := configs.ParseTime(text); err != nil || !got.Equal(want) {
			t.Errorf("ParseTime(%q) = %v, %v; want %v", text, got, err, want)
		}
	}
	for text, cause := range map[string]string{
		"2027-01-09 09:00:00": "zone", "2027-01-09": "zone", "1799485200": "13 digits", "1799485200000000": "13 digits",
		"-179948520000": "13 digits", "1799485200.000": "13 digits", "0000000000001": "13 digits",
		"2027-02-30T09:00:00Z": "no such date", "2027-01-09 09:00:00 CET": "RFC 3339", "": "RFC 3339",
	} {
		if _, err := configs.ParseTime(text); err == nil || !strings.Contains(err.Error(), cause) {
			t.Errorf("ParseTime(%q) returned %v, want an error with %q", text, err, cause)
		}
	}
}

func FuzzParseTime(f *testing.F) {
	f.Add("2027-01-09T10:00:00.5+01:00")
	f.Add("1799485200000")
	f.Fuzz(func(t *testing.T, text string) {
		got, err := configs.ParseTime(text)
		want, strictErr := time.Parse(time.RFC3339, text)
		canonical := strictErr == nil && want.Format(time.RFC3339Nano) == text
		if canonical && (err != nil || !got.Equal(want)) {
			t.Errorf("ParseTime(%q) = %v, %v; want %v", text, got, err, want)
		}
	})
}

func TestParseDurationAcceptsWeeks(t *testing.T) {
	const day = 24 * time.Hour
	for text, want := range map[string]time.Duration{"1w": 7 * day, "2w3d": 17 * day, "1w12h": 7*day + 12*time.Hour, "0w": 0} {
		if got, err := configs.ParseDuration(text); got != want || err != nil {
			t.Errorf("ParseDuration(%q) = %v, %v; want %v", text, got, err, want)
		}
	}
	for _, text := range []string{"w", "1w1w", "1d1w", "1w7d", "1w-1h", "-1w", "99999w"} {
		if got, err := configs.ParseDuration(text); err == nil {
			t.Errorf("ParseDuration(%q) = %v, want an error", text, got)
		}
	}
}
