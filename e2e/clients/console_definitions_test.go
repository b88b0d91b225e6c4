package clients

import (
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestConsoleExportsAndImportsDefinitions(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := browserScript(t, "console_definitions.mjs")
	browse(harness.StartNode(t, "--memory"), t.TempDir())
}
