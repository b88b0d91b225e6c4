package clients

import (
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// TestConsoleActsOnWhatItShows checks selections, searches and the settings form of a queue's page.
func TestConsoleActsOnWhatItShows(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	for _, check := range []string{"selection", "queue"} {
		t.Run(check, func(t *testing.T) {
			browse := browserScript(t, "console_selection.mjs")
			browse(harness.StartNode(t, "--memory"), "--"+check)
		})
	}
}
