package deploy

import (
	"bufio"
	"bytes"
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
	for _, match := range regexp.MustCompile("(?s)```"+language+"\n(.*?) *```").FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, match[1])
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

// shellPrelude defines two functions. "emulated" sends a command line to the test, and runs the shell code that it gets
// back. "confirmed" stands for an operator who answers the question of "definitions apply"; any other question fails.
const shellPrelude = `set -eo pipefail
emulated() { { printf '%s\0' "$@"; echo; } >&3; local code; IFS= read -r -d '' code <&4; eval "$code"; }
confirmed() { if [[ "$*" = *"definitions apply"* ]]; then "$@" --yes; else "$@"; fi; }
`

// site is a cluster, and the shell of its operator.
type site struct {
	t       *testing.T
	dir     string       // the shell's working directory
	nodes   []*container // the first two are brokers
	profile string       // shell code that runs before every script
	emulate func(args []string) (code string)
}

// try runs a script, and returns its standard output.
func (s *site) try(script string) (string, error) {
	requests, requestWriter, err := os.Pipe()
	noError(s.t, err)
	defer requests.Close()
	replyReader, replies, err := os.Pipe()
	noError(s.t, err)
	defer replies.Close()

	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(s.t.Context(), "bash", "-c", shellPrelude+s.profile+"\n"+script)
	cmd.Dir = s.dir
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	cmd.ExtraFiles = []*os.File{requestWriter, replyReader}
	noError(s.t, cmd.Start())
	noError(s.t, requestWriter.Close())
	noError(s.t, replyReader.Close())
	for lines := bufio.NewScanner(requests); lines.Scan(); {
		args := strings.Split(strings.TrimSuffix(lines.Text(), "\x00"), "\x00")
		_, err = replies.WriteString(s.emulate(args) + "\x00")
		noError(s.t, err)
	}
	if err := cmd.Wait(); err != nil {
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

func (s *site) start() {
	for _, c := range s.nodes {
		c.start()
	}
}

func (s *site) stop() {
	for _, c := range s.nodes {
		c.process.Stop()
	}
}

func (s *site) awaitReady() {
	s.t.Helper()
	for _, c := range s.nodes {
		c.await(c.ready...)
	}
}

// awaitHealthy waits until "broker cluster status" succeeds, and returns its output.
func (s *site) awaitHealthy() (status string) {
	s.t.Helper()
	s.awaitReady()
	eventually(s.t, func() (err error) {
		status, err = s.try("broker cluster status")
		return err
	})
	return status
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
