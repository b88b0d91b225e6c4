package harness

import (
	"bytes"
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/internal/testing/tier"
)

// NeedModule calls [tier.Missing] if the Python interpreter cannot import the module.
func NeedModule(t *testing.T, python, module string) {
	t.Helper()
	tier.External(t)
	if out, err := exec.CommandContext(t.Context(), python, "-c", "import "+module).CombinedOutput(); err != nil {
		tier.Missing(t, "%s cannot import %s: %v\n%s", python, module, err, out)
	}
}

// NeedPackage calls [tier.Missing] if the npm package is not installed in e2e/node_modules.
func NeedPackage(t *testing.T, name string) {
	t.Helper()
	tier.External(t)
	file := filepath.Join("..", "node_modules", filepath.FromSlash(name), "package.json")
	if _, err := os.Stat(file); err != nil {
		tier.Missing(t, "npm package %s is not installed: %v", name, err)
	}
}

// Program returns the absolute path of an external client program. The named environment variable overrides the path
// argument. If the program is not found, Program calls [tier.Missing].
func Program(t *testing.T, variable, path string) string {
	t.Helper()
	tier.External(t)
	if p := os.Getenv(variable); p != "" {
		path = p
	}
	found, err := exec.LookPath(path)
	if err == nil {
		found, err = filepath.Abs(found)
	}
	if err != nil {
		tier.Missing(t, "%s not found (%v); set %s to its path", path, err, variable)
	}
	return found
}

// ClientEnv returns the environment variables for a client program that connects to the given node. It replaces the
// user's AWS settings with dummy credentials.
func ClientEnv(n *Node) []string {
	env := []string{
		"AWS_ACCESS_KEY_ID=test", "AWS_SECRET_ACCESS_KEY=test", "AWS_REGION=us-east-1", "AWS_DEFAULT_REGION=us-east-1",
		"AWS_EC2_METADATA_DISABLED=true", "AWS_CONFIG_FILE=/dev/null",
		"AWS_SHARED_CREDENTIALS_FILE=/dev/null", "AWS_PAGER=",
		"AWS_ENDPOINT_URL=" + n.URL(), "SQS_ENDPOINT=" + n.URL(), "PYTHONDONTWRITEBYTECODE=1",
	}
	for _, e := range os.Environ() {
		if !strings.HasPrefix(e, "AWS_") {
			env = append(env, e)
		}
	}
	return env
}

// RunScript runs an external client against n, logs its output and fails the test if the client fails.
func RunScript(t *testing.T, n *Node, name string, args ...string) {
	t.Helper()
	// Generous, because other tests compete for the CPU.
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Env = ClientEnv(n)
	cmd.WaitDelay = time.Second
	var out bytes.Buffer
	cmd.Stdout = io.Writer(&out)
	cmd.Stderr = io.Writer(&out)
	err := cmd.Run()
	t.Logf("%s %s\n%s", name, strings.Join(args, " "), out.Bytes())
	if err != nil {
		t.Errorf("%s: %v\nbroker: %s", name, err, n.Log)
	}
	n.RequireAlive()
}
