package clients

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// TestConsoleInABrowser works through the web console as a person does, with names and
// bodies that are markup. No page breaks a rule of accessibility, or logs an error.
func TestConsoleInABrowser(t *testing.T) {
	t.Parallel() // it waits most of the time
	node := harness.Program(t, "LEASEMQ_NODE", "node")
	chromium := os.Getenv("LEASEMQ_CHROMIUM")
	if chromium == "" {
		harness.Unavailable(t, "there is no browser; LEASEMQ_CHROMIUM names one")
	}
	harness.NeedPackage(t, "playwright-core")
	harness.NeedPackage(t, "@axe-core/playwright")
	n := harness.StartNode(t, "--data", t.TempDir())
	harness.RunScript(t, n, node, filepath.Join("testdata", "js", "console.mjs"), chromium, "http://"+n.Admin)
}
