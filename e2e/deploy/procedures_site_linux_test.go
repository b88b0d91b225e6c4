package deploy

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// documented returns the code blocks of one language between a heading in docs/ and the next heading.
func documented(t *testing.T, page, heading, language string) []string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, "docs", page))
	noError(t, err)
	_, section, _ := strings.Cut(string(text), "# "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n##")
	var blocks []string
	for _, match := range regexp.MustCompile("(?s)(\n *)```"+language+"(\n.*?) *```").FindAllStringSubmatch(section, -1) {
		unindented := strings.ReplaceAll(match[2], match[1], "\n")
		blocks = append(blocks, unindented[1:])
	}
	if blocks == nil {
		t.Fatalf("docs/%s has no %s block under %q", page, language, heading)
	}
	return blocks
}

// inline returns a command that a page has in its text instead of in a block.
func inline(t *testing.T, page, command string) string {
	t.Helper()
	expectText(t, toolOutput(t, "cat", "docs/"+page), "`"+command+"`")
	return command
}

// shellPrelude defines "confirmed", which stands for an operator who answers the question of "definitions apply". Any
// other question fails.
const shellPrelude = `set -eo pipefail
confirmed() { if [[ "$*" = *"definitions apply"* ]]; then "$@" --yes; else "$@"; fi; }
`

// scriptTimeout ends a procedure that hangs. The longest one restarts every broker three times.
const scriptTimeout = 10 * time.Minute

// site is the shell of an operator.
type site struct {
	t       *testing.T
	dir     string // the shell's working directory
	profile string // shell code that runs before every script
}

// try runs a script, and returns its standard output. It also works during a test's cleanup.
func (s *site) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), scriptTimeout)
	defer cancel()
	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "bash", "-c", shellPrelude+s.profile+"\n"+script)
	cmd.Dir = s.dir
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	cmd.WaitDelay = 10 * time.Second
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%s\n%w\n%s%s", script, err, &stdout, &stderr)
	}
	return strings.TrimSpace(stdout.String()), nil
}

// sh is like try, but an error fails the test.
func (s *site) sh(script string) string {
	s.t.Helper()
	out, err := s.try(script)
	noError(s.t, err)
	return out
}

// follow runs the shell blocks under a heading. The replacements are pairs of an example's name and the test's.
func (s *site) follow(page, heading string, replacements ...string) string {
	s.t.Helper()
	script := strings.Join(documented(s.t, page, heading, "sh"), "")
	return s.sh(strings.NewReplacer(replacements...).Replace(script))
}

// await repeats a script until it succeeds, and returns its output.
func (s *site) await(script string) (out string) {
	s.t.Helper()
	eventually(s.t, func() (err error) {
		out, err = s.try(script)
		return err
	})
	return out
}

// awaitHealthy waits until "broker cluster status" succeeds, and returns its output.
func (s *site) awaitHealthy() string {
	s.t.Helper()
	return s.await("broker cluster status")
}

// eventually repeats f until it succeeds.
func eventually(t *testing.T, f func() error) {
	t.Helper()
	var last error
	if harness.Eventually(harness.StartTimeout, func() (bool, error) {
		if last != nil {
			time.Sleep(trafficInterval) // an attempt can start a process
		}
		last = f()
		return last == nil, nil
	}) != nil {
		t.Fatal(last)
	}
}

// shellQuote returns shell code for the given words.
func shellQuote(words ...string) string {
	var code strings.Builder
	for _, word := range words {
		code.WriteString(" '" + strings.ReplaceAll(word, "'", `'\''`) + "'")
	}
	return code.String()
}

// guideSetting returns an environment variable that "make guides" sets, and skips the test without it.
func guideSetting(t *testing.T, name string) string {
	t.Helper()
	value := os.Getenv(name)
	if value == "" {
		t.Skipf(`this test needs %s; run "make guides"`, name)
	}
	return value
}

// newClone returns a copy of the repository's files, in which the commands of a guide can run.
func newClone(t *testing.T) string {
	dir := t.TempDir()
	toolOutput(t, "bash", "-c", `set -o pipefail; git ls-files -z | tar -c --null -T - | tar -x -C "$0"`, dir)
	return dir
}
