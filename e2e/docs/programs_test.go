package docs

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// exampleTimeout includes the time to compile an example.
const exampleTimeout = 10 * time.Minute

// TestExampleProgramsRun runs the command in each example's README, and expects the output that the README shows.
func TestExampleProgramsRun(t *testing.T) {
	tier.Integration(t)
	for _, name := range []string{"sqs-worker", "devices", "go-test"} {
		t.Run(name, func(t *testing.T) {
			_, blocks := parsePage(t, "docs/examples/"+name+"/README.md")
			expectOutput(t, exampleCommand(t, blocks[0].code), blocks[1].code)
		})
	}
}

// expectOutput runs a command, which must succeed and print each of the lines. It returns the output.
func expectOutput(t *testing.T, cmd *exec.Cmd, lines string) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Errorf("%s: %v\n%s", cmd, err, out)
		return string(out)
	}
	for want := range strings.Lines(lines) {
		if !strings.Contains(string(out), strings.TrimSpace(want)) {
			t.Errorf("%s: output does not contain %q:\n%s", cmd, want, out)
		}
	}
	return string(out)
}

func TestBrowserExampleRuns(t *testing.T) {
	tier.Integration(t)
	node := harness.Program(t, "LEASEMQ_NODE", "node")
	chromium := harness.Program(t, "LEASEMQ_CHROMIUM", "chromium-headless-shell")
	harness.NeedPackage(t, "playwright-core")

	_, blocks := parsePage(t, "docs/examples/browser/README.md")
	var log harness.LogBuffer
	server := exampleCommand(t, blocks[0].code)
	server.Env = append(os.Environ(), "PATH="+os.Getenv("PATH")+":"+filepath.Dir(node)) // for npm
	server.Stdout, server.Stderr = &log, &log
	check(t, server.Start())
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		_ = server.Wait()
	}()
	t.Cleanup(func() { <-exited })

	address := regexp.MustCompile(`Open (http://\S+) `)
	check(t, harness.Eventually(exampleTimeout, func() (bool, error) {
		select {
		case <-exited:
			return false, errors.New("the example exited:\n" + log.String())
		default:
			return address.MatchString(log.String()), nil
		}
	}))
	harness.HoldHostNetwork(t)
	url := address.FindStringSubmatch(log.String())[1]
	if out, err := exec.CommandContext(t.Context(), node, "testdata/chat.mjs", chromium, url).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s\nexample: %s", err, out, &log)
	}
}

// exampleCommand prepares an example's command, which the index must list too.
func exampleCommand(t *testing.T, command string) *exec.Cmd {
	if !strings.Contains(readFile(t, "docs/examples/README.md"), "`"+strings.TrimSpace(command)+"`") {
		t.Errorf("the index of examples does not list %q", command)
	}
	return shellCommand(t, command)
}

// shellCommand prepares a command for the root of the repository. Its processes end with the test.
func shellCommand(t *testing.T, command string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(t.Context(), exampleTimeout)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, "sh", "-c", command)
	cmd.Dir = root
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	return cmd
}
