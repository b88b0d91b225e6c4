package docs

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

const (
	chaosSeeds = 50
	// chaosProcesses limits the examples that run at once. They mostly sleep between retries.
	chaosProcesses = 25
	pytestExample  = "docs/examples/pytest"
)

// TestTestingGuideRuns runs the shell blocks of the guide to testing, which need a broker in development mode.
func TestTestingGuideRuns(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	n := harness.StartNode(t, "--dev", "--memory")
	out := runScript(t, n, t.TempDir(), pageScript(t, "docs/build/testing.md"))
	for _, want := range []string{`"body":"order-1"`, `"body":"order-2"`, "\nreminder\n", "duplicate"} {
		if !strings.Contains(out, want) {
			t.Errorf("output does not contain %q:\n%s", want, out)
		}
	}
}

func TestPytestExampleRuns(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	_, blocks := parsePage(t, pytestExample+"/README.md")
	cmd := exampleCommand(t, blocks[0].code)
	cmd.Env = pytestEnv(t)
	expectOutput(t, cmd, blocks[1].code)
}

// TestFaultsExposePlantedBugs requires that each of four bugs passes a test without faults, and fails it with one.
func TestFaultsExposePlantedBugs(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	cmd := shellCommand(t, "pytest -p conftest e2e/docs/testdata/planted_bugs.py")
	cmd.Env = append(pytestEnv(t), "PYTHONPATH="+pytestExample)
	expectOutput(t, cmd, " 8 passed ")
}

func TestPytestExamplePassesUnderChaos(t *testing.T) {
	tier.Slow(t) // TestPytestExampleRuns tries five seeds
	t.Parallel()
	const processes = 5
	env := pytestEnv(t)
	harness.Concurrently(processes, func(i int) {
		seeds := "CHAOS_SEEDS="
		for seed := i + 1; seed <= chaosSeeds; seed += processes {
			seeds += fmt.Sprint(seed, " ")
		}
		cmd := shellCommand(t, "pytest "+pytestExample+"/test_shop.py::test_chaos")
		cmd.Env = append([]string{seeds}, env...)
		expectOutput(t, cmd, fmt.Sprintf(" %d passed ", chaosSeeds/processes))
	})
}

func TestGoTestExamplePassesUnderChaos(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	command := fmt.Sprintf("go test -v ./docs/examples/go-test -run Chaos -parallel %d -seeds %d", chaosProcesses, chaosSeeds)
	expectOutput(t, shellCommand(t, command), fmt.Sprintf("--- PASS: TestEventsSurviveChaos/seed_%d ", chaosSeeds))
}

// TestExampleWorkersPassUnderChaos expects the output that each README shows, whichever faults occur.
func TestExampleWorkersPassUnderChaos(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	for name, once := range map[string][]string{
		"sqs-worker": {"order-1: charged\n", "order-2: charged\n"},
		"devices":    nil, // its commands are safe to repeat
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, blocks := parsePage(t, "docs/examples/"+name+"/README.md")
			program := filepath.Join(t.TempDir(), name)
			expectOutput(t, shellCommand(t, "go build -o '"+program+"' ./docs/examples/"+name), "")
			harness.Concurrently(chaosProcesses, func(i int) {
				for seed := i + 1; seed <= chaosSeeds; seed += chaosProcesses {
					ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
					out := expectOutput(t, exec.CommandContext(ctx, program, "-chaos", strconv.Itoa(seed)), blocks[1].code)
					cancel()
					for _, line := range once {
						if n := strings.Count(out, line); n != 1 {
							t.Errorf("seed %d: %q appears %d times:\n%s", seed, line, n, out)
						}
					}
				}
			})
		})
	}
}

// pytestEnv returns an environment with pytest and the broker under test on its PATH, and without the user's AWS settings.
func pytestEnv(t *testing.T) []string {
	python := harness.Program(t, "LEASEMQ_PYTHON_NEW", root+"/.cache/venv/bin/python")
	harness.NeedModule(t, python, "boto3, pytest")
	bin := t.TempDir()
	check(t, os.Symlink(harness.Program(t, harness.BrokerVariable, "broker"), filepath.Join(bin, "broker")))
	return []string{
		"PATH=" + bin + ":" + filepath.Dir(python) + ":" + os.Getenv("PATH"),
		"AWS_CONFIG_FILE=/dev/null", "AWS_SHARED_CREDENTIALS_FILE=/dev/null", "AWS_EC2_METADATA_DISABLED=true",
		"PYTHONDONTWRITEBYTECODE=1", "PYTEST_ADDOPTS=-p no:cacheprovider",
	}
}
