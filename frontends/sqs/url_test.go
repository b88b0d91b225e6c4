package sqs

import "testing"

func TestClientCannotChooseATrustedHost(t *testing.T) {
	const local = "10.0.0.1:9324"
	for _, c := range []struct{ header, withKeys, open string }{
		{"evil.example", local, local},
		{"169.254.169.254", local, local},
		{"203.0.113.1:9324", local, local},
		{"evil.example#.mq.example", local, local},
		{"localhost:1@evil.example", local, local},
		{"", local, local},
		{"broker:4566", local, "broker:4566"},
		{"localhost:4566", local, "localhost:4566"},
		{"eu.mq.example:22", "eu.mq.example:9324", "eu.mq.example:22"},
	} {
		for open, want := range map[bool]string{false: c.withKeys, true: c.open} {
			if got := trustedHost(c.header, local, []string{"*.mq.example"}, open); got != want {
				t.Errorf("Host %q, open %t: got %q, want %q", c.header, open, got, want)
			}
		}
	}
}
