package change_test

import (
	"testing"

	"github.com/leasemq/broker/core/change"
)

func TestRedeliveries(t *testing.T) {
	for name, tc := range map[string]struct {
		receives, failures uint32
		releases           uint8
		want               uint32
	}{
		"never received":          {},
		"first delivery":          {receives: 1},
		"only prefetched":         {receives: 500, want: 1},
		"failed":                  {receives: 4, failures: 3, want: 3},
		"held by an SQS consumer": {receives: 4, failures: 4, want: 3},
		"released":                {receives: 4, releases: 3, want: 3},
		"some of each":            {receives: 20, failures: 2, releases: 3, want: 6},
		"too many releases":       {receives: 500, releases: change.MaxReleases, want: 499},
	} {
		s := change.MessageState{Receives: tc.receives, Failures: tc.failures, Flags: change.StateSession.WithReleases(tc.releases)}
		if got := s.Redeliveries(); got != tc.want {
			t.Errorf("%s: got %d, want %d", name, got, tc.want)
		}
	}
}
