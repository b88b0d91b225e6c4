// Package plugins tests the plugin API through real nodes.
package plugins

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const exampleDir = "../testdata/linefrontend"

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

// snippets returns the code blocks of docs/plugins.md that are in the given language.
func snippets(t *testing.T, language string) (blocks []string) {
	t.Helper()
	for _, m := range regexp.MustCompile("(?s)```"+language+"\n(.*?)```").FindAllStringSubmatch(readFile(t, "../../docs/plugins.md"), -1) {
		blocks = append(blocks, m[1])
	}
	if len(blocks) == 0 {
		t.Fatalf("docs/plugins.md has no %s code block", language)
	}
	return blocks
}

func TestGuideMatchesTheExamples(t *testing.T) {
	files, err := filepath.Glob(exampleDir + "/*.go")
	check(t, err)
	source, lines := "", 0
	for _, file := range append(files, "../../plugins/example_test.go") {
		text := readFile(t, file)
		if source += text; !strings.HasSuffix(file, "_test.go") {
			lines += strings.Count(text, "\n")
		}
	}
	if lines >= 250 {
		t.Errorf("the example frontend has %d lines, want fewer than 250", lines)
	}
	for _, snippet := range snippets(t, "go") {
		if !strings.Contains(source, snippet) {
			t.Errorf("this Go snippet in docs/plugins.md does not appear in the source of any example:\n%s", snippet)
		}
	}
}
