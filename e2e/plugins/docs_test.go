// Package plugins tests the plugin API through real nodes.
package plugins

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

const (
	exampleDir = "../testdata/linefrontend"
	guide      = "../../docs/advanced/plugins.md"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	check(t, err)
	return string(b)
}

func writeFile(t *testing.T, dir, name, text string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	check(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// snippets returns the code blocks of docs/advanced/plugins.md that are in the given language.
func snippets(t *testing.T, language string) (blocks []string) {
	t.Helper()
	for _, m := range regexp.MustCompile("(?s)```"+language+"\n(.*?)```").FindAllStringSubmatch(readFile(t, guide), -1) {
		blocks = append(blocks, m[1])
	}
	if len(blocks) == 0 {
		t.Fatalf("docs/advanced/plugins.md has no %s code block", language)
	}
	return blocks
}

func TestGuideMatchesTheExamples(t *testing.T) {
	files, err := filepath.Glob(exampleDir + "/*.go")
	check(t, err)
	source, lines := "", 0
	for _, file := range append(files, "../../plugins/example_test.go") {
		text := readFile(t, file)
		source += text
		if !strings.HasSuffix(file, "_test.go") {
			lines += strings.Count(text, "\n")
		}
	}
	if lines >= 250 {
		t.Errorf("the example frontend has %d lines, want fewer than 250", lines)
	}
	for _, snippet := range snippets(t, "go")[1:] { // the first block is a program, which another test runs
		if !strings.Contains(source, snippet) {
			t.Errorf("this Go snippet in docs/advanced/plugins.md does not appear in the source of any example:\n%s", snippet)
		}
	}
}

// buildFirstProgram builds the guide's first Go block in a new module, and returns the module's directory.
func buildFirstProgram(t *testing.T) string {
	t.Helper()
	repository, err := filepath.Abs("../..")
	check(t, err)
	dir := t.TempDir()
	writeFile(t, dir, "main.go", snippets(t, "go")[0])
	setup, ok := strings.CutSuffix(snippets(t, "sh")[0], "go mod tidy\ngo build\n") // goInModule replaces these two
	if !ok {
		t.Fatalf("the guide's first shell block does not end by building the program:\n%s", setup)
	}
	if out, err := shell(t, dir, strings.ReplaceAll(setup, "../broker", strconv.Quote(repository))); err != nil {
		t.Fatalf("create the module: %v\n%s", err, out)
	}
	goInModule(t, dir, "build")
	return dir
}

func shell(t *testing.T, dir, script string) (string, error) {
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// TestFirstProgramOfTheGuideRuns replays the guide's first two terminal sessions and compares their output.
func TestFirstProgramOfTheGuideRuns(t *testing.T) {
	tier.Integration(t)
	dir := buildFirstProgram(t)
	t.Setenv(harness.BrokerVariable, filepath.Join(dir, "mybroker"))
	sessions := strings.Join(snippets(t, "console")[:2], "")
	t.Chdir(dir)
	messageID := regexp.MustCompile(`[0-9a-f-]{36}`)
	var n *harness.Node
	reloaded := false
	for _, step := range regexp.MustCompile(`(?m)^\$ `).Split(sessions, -1)[1:] {
		command, want, _ := strings.Cut(step, "\n")
		if flags, ok := strings.CutPrefix(command, "./mybroker serve "); ok {
			n = harness.StartNode(t, strings.Fields(strings.TrimSuffix(flags, "&")+"--log-level info")...)
			t.Setenv("BROKER_ADMIN", "http://"+n.Admin)
			continue
		}
		if n != nil {
			command = strings.ReplaceAll(command, "$!", strconv.Itoa(n.PID()))
		}
		out, err := shell(t, dir, command)
		if messageID.ReplaceAllString(out, "<message-id>") != want || (err != nil) != strings.Contains(want, "rejected") {
			t.Errorf("%s: output %q, error %v; want %q", command, out, err, want)
		}
		if strings.HasPrefix(command, "kill -HUP") {
			check(t, harness.Eventually(harness.StartTimeout, func() (bool, error) {
				reloaded = strings.Contains(n.Log.String(), "configuration reloaded")
				return reloaded, nil
			}))
		}
	}
	if !reloaded {
		t.Fatal("the guide does not reload the broker")
	}
	if code := n.Stop(); code != 0 || strings.Contains(n.Log.String(), "need a restart") {
		t.Errorf("exit code %d, want 0 and no warning about a restart:\n%s", code, n.Log)
	}
}
