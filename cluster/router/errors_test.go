package router

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/core"
)

func TestErrorsKeepTheirIdentityAcrossALink(t *testing.T) {
	all := slices.DeleteFunc(slices.Clone(sentinels), func(err error) bool { return err == nil })
	for _, sentinel := range all {
		if got := encodeError(1, sentinel, nil).decode(); got != sentinel {
			t.Errorf("the sentinel %q arrived as another value: %#v", sentinel, got)
		}
		sent := fmt.Errorf("queue %q: %w", "q", sentinel)
		got := encodeError(1, sent, nil).decode()
		for _, target := range all {
			if errors.Is(got, target) != errors.Is(sent, target) || got.Error() != sent.Error() {
				t.Errorf("%q arrived as %q, and differs in whether it matches %q", sent, got, target)
			}
		}
	}
}

func TestErrorsOfAStoppingShardAreReplaced(t *testing.T) {
	for name, sent := range stoppingErrors() {
		if got := encodeError(1, sent, core.ErrOutcomeUnknown).decode(); errors.Is(got, sent) || !errors.Is(got, core.ErrOutcomeUnknown) {
			t.Errorf("%s arrived as %q", name, got)
		}
	}
}

// Another release may have reworded an error, or added one that wraps a known error.
func TestErrorOfAnotherReleaseIsRecognizedByNumber(t *testing.T) {
	w := encodeError(1, core.ErrQueueFull, nil)
	w.Text = "reworded"
	if w.decode() != core.ErrQueueFull {
		t.Errorf("a reworded sentinel arrived as %q", w.decode())
	}
	w.Matches, w.Equals = append(w.Matches, 1000), 1000
	if got := w.decode(); !errors.Is(got, core.ErrQueueFull) || got.Error() != "reworded" {
		t.Errorf("an unknown sentinel that wraps ErrQueueFull arrived as %#v", got)
	}
}

func TestEveryCoreErrorHasANumber(t *testing.T) {
	declared := coreErrors(t)
	if _, ok := declared["core.ErrNoQueue"]; !ok {
		t.Fatalf("core.ErrNoQueue is not among the errors that were found: %v", declared)
	}
	original := func(name string) string {
		for declared[name] != "" {
			name = declared[name]
		}
		return name
	}
	handled := map[string]bool{}
	for _, name := range numberedErrors(t) {
		handled[original(name)] = true
	}
	for name := range stoppingErrors() {
		handled[original(name)] = true
	}
	for name := range declared {
		if !handled[original(name)] {
			t.Errorf("%s would lose its identity on a link; give it the next number in sentinels", name)
		}
	}
}

// stoppingErrors returns the errors that have no number, because encodeError replaces them.
func stoppingErrors() map[string]error {
	return map[string]error{
		"core.ErrStopped": core.ErrStopped, "core.ErrNotPrimary": core.ErrNotPrimary, "core.ErrDraining": core.ErrDraining,
	}
}

func parseFile(t *testing.T, path string) *ast.File {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	return file
}

// numberedErrors returns the names of the errors that sentinels lists, such as "core.ErrNoQueue", by number.
func numberedErrors(t *testing.T) map[string]string {
	names := map[string]string{}
	for node := range ast.Preorder(parseFile(t, "errors.go")) {
		if spec, ok := node.(*ast.ValueSpec); ok && spec.Names[0].Name == "sentinels" {
			for _, element := range spec.Values[0].(*ast.CompositeLit).Elts {
				entry, ok := element.(*ast.KeyValueExpr)
				if !ok {
					t.Fatalf("%s has no explicit number in sentinels", types.ExprString(element))
				}
				names[types.ExprString(entry.Key)] = types.ExprString(entry.Value)
			}
		}
	}
	return names
}

// coreErrors returns the names of the exported errors of core and its public subpackages. The name of an error that is
// re-exported from another package maps to its name there, and any other name maps to "".
func coreErrors(t *testing.T) map[string]string {
	declared := map[string]string{}
	err := filepath.WalkDir("../../core", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.Name() == "internal" || d.Name() == "testdata":
			return fs.SkipDir
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}
		file := parseFile(t, path)
		for node := range ast.Preorder(file) {
			spec, ok := node.(*ast.ValueSpec)
			for i := 0; ok && i < len(spec.Values); i++ {
				if name := spec.Names[i].Name; strings.HasPrefix(name, "Err") {
					source := ""
					if alias, ok := spec.Values[i].(*ast.SelectorExpr); ok {
						source = types.ExprString(alias)
					}
					declared[file.Name.Name+"."+name] = source
				}
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return declared
}
