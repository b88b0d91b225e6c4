// Package docs tests the examples and links in the documentation.
//
// To exclude a code block from the tests, add a word after its language, as in "sh manual" or "yaml compose". Do that
// for commands that never exit and for the configuration files of other programs.
package docs

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

const root = "../.."

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// readFile reads a file by its path in the repository.
func readFile(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(root, path))
	check(t, err)
	return string(b)
}

func writeFile(t *testing.T, dir, name, text string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	check(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// findFiles returns the repository paths of all files with the given extension.
func findFiles(t *testing.T, ext string) (paths []string) {
	t.Helper()
	check(t, fs.WalkDir(os.DirFS(root), ".", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil || path == ".":
			return err
		case d.IsDir() && (d.Name()[0] == '.' || d.Name() == "node_modules"):
			return fs.SkipDir
		case filepath.Ext(path) == ext:
			paths = append(paths, path)
		}
		return nil
	}))
	return paths
}

// codeBlock is a fenced code block in a Markdown file.
type codeBlock struct {
	page     string
	line     int    // line number of the first line of code
	language string // text after the opening backticks, such as "go" or "sh manual"
	code     string
}

// parsePage splits a Markdown file into its prose and its code blocks.
func parsePage(t *testing.T, page string) (prose string, blocks []codeBlock) {
	t.Helper()
	text := readFile(t, page)
	fence := regexp.MustCompile("(?ms)^ *```([^\n]*)\n(.*?)^ *```$")
	for _, m := range fence.FindAllStringSubmatchIndex(text, -1) {
		line := strings.Count(text[:m[4]], "\n") + 1
		blocks = append(blocks, codeBlock{page, line, text[m[2]:m[3]], text[m[4]:m[5]]})
	}
	return fence.ReplaceAllString(text, ""), blocks
}

// findBlocks returns the code blocks in the given language from all Markdown files.
func findBlocks(t *testing.T, language string) (found []codeBlock) {
	t.Helper()
	for _, page := range findFiles(t, ".md") {
		_, blocks := parsePage(t, page)
		for _, b := range blocks {
			if b.language == language {
				found = append(found, b)
			}
		}
	}
	if len(found) == 0 {
		t.Fatalf("found no %s code blocks", language)
	}
	return found
}
