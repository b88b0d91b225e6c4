package clients

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// TestConsoleInABrowser drives the web console in a browser. It enters names and message bodies that contain HTML, to
// check that the console escapes them. Any accessibility violation or browser error fails the test.
func TestConsoleInABrowser(t *testing.T) {
	t.Parallel() // This test spends most of its time waiting.
	node := harness.Program(t, "LEASEMQ_NODE", "node")
	chromium := os.Getenv("LEASEMQ_CHROMIUM")
	if chromium == "" {
		harness.Unavailable(t, "no browser found; set LEASEMQ_CHROMIUM")
	}
	harness.NeedPackage(t, "playwright-core")
	harness.NeedPackage(t, "@axe-core/playwright")
	config := filepath.Join(t.TempDir(), "broker.yaml")
	const settings = `admin:
  roles: { admin: [ann], monitor: [bob] }
  tokens: [{ name: ann, secret: token-of-the-admin }, { name: bob, secret: token-of-the-monitor }]
`
	if err := os.WriteFile(config, []byte(settings), 0o600); err != nil {
		t.Fatal(err)
	}
	secured := harness.StartNode(t, "--memory", "--config", config)
	n := harness.StartNode(t, "--data", t.TempDir())
	harness.RunScript(t, n, node, filepath.Join("testdata", "js", "console.mjs"), chromium, "http://"+n.Admin, "http://"+secured.Admin)
}
