package sqs

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

// sentinels parses a Go source file and returns the names and texts of its sentinel errors. Reading the source lets the
// test notice a new core error that has no corresponding SQS error.
func sentinels(t *testing.T, path string) map[string]string {
	t.Helper()
	f, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
	if err != nil {
		t.Fatal(err)
	}
	found := map[string]string{}
	ast.Inspect(f, func(n ast.Node) bool {
		spec, ok := n.(*ast.ValueSpec)
		if !ok || len(spec.Names) != 1 || !strings.HasPrefix(spec.Names[0].Name, "Err") {
			return true
		}
		if alias, ok := spec.Values[0].(*ast.SelectorExpr); ok {
			paths, _ := filepath.Glob(fmt.Sprintf("../../core/%s/*.go", alias.X))
			internal, _ := filepath.Glob(fmt.Sprintf("../../core/internal/%s/*.go", alias.X))
			for _, p := range append(paths, internal...) {
				if text, ok := sentinels(t, p)[alias.Sel.Name]; ok {
					found[spec.Names[0].Name] = text
					return true
				}
			}
		}
		call, ok := spec.Values[0].(*ast.CallExpr)
		if ok && len(call.Args) > 1 && strings.Contains(call.Args[0].(*ast.BasicLit).Value, "%w") {
			// Skip an error that wraps another sentinel error. It needs no entry of its own, because it maps to the
			// same SQS error as the sentinel that it wraps.
			return true
		}
		if !ok || len(call.Args) != 1 {
			t.Fatalf("sentinel error %s is not declared with errors.New", spec.Names[0].Name)
		}
		text, err := strconv.Unquote(call.Args[0].(*ast.BasicLit).Value)
		if err != nil {
			t.Fatal(err)
		}
		found[spec.Names[0].Name] = text
		return true
	})
	return found
}

func TestEveryCoreErrorIsMapped(t *testing.T) {
	mapped := map[string]bool{}
	for _, c := range coreFaults() {
		if mapped[c.err.Error()] {
			t.Errorf("coreFaults lists the error %q twice", c.err)
		}
		mapped[c.err.Error()] = true
	}
	found := sentinels(t, "../../core/errors.go")
	if len(found) < 10 {
		t.Fatalf("found only %d errors in core/errors.go, want at least 10", len(found))
	}
	for name, text := range found {
		if !mapped[text] {
			t.Errorf("core.%s (%q) has no SQS error in coreFaults", name, text)
		}
	}
}

func TestEveryFaultHasACode(t *testing.T) {
	internal := faultInternal.info()
	for f := faultUnavailable; f < faultEnd; f++ {
		w := f.info()
		if w == internal {
			t.Errorf("the fault constant with value %d is reported as InternalFailure, want a specific SQS error", f)
		}
		if w.code == "" || w.shape == "" || w.status < 400 {
			t.Errorf("the fault constant with value %d lacks an error code, a name or an HTTP error status: %+v", f, w)
		}
	}
}
