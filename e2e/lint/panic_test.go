package lint

import (
	"go/ast"
	"go/types"
	"regexp"
	"strings"
	"testing"
)

// See commit.Sequencer.BeginAs for the rule.
func TestPanicUnderTheSequencerLockEndsTheProcess(t *testing.T) {
	begins := regexp.MustCompile(`\b(seq|sequencer\(\))\.Begin(As)?$`)
	guards := regexp.MustCompile(`\bseq\.End(Operation)?$|^crash\.Guard$`)
	found := 0
	eachSource(t, func(folder string, f *ast.File) {
		for _, decl := range f.Decls {
			function, ok := decl.(*ast.FuncDecl)
			if !ok || !strings.HasPrefix(folder, "core") {
				continue
			}
			unguarded := false
			for n := range ast.Preorder(function) {
				if call, ok := n.(*ast.CallExpr); ok && begins.MatchString(types.ExprString(call.Fun)) {
					unguarded = true
					found++
				}
				if deferred, ok := n.(*ast.DeferStmt); ok && guards.MatchString(types.ExprString(deferred.Call.Fun)) {
					unguarded = false
				}
			}
			if unguarded {
				t.Errorf("%s: %s locks the sequencer, but defers neither End nor crash.Guard", folder, function.Name)
			}
		}
	})
	if found == 0 {
		t.Error("found no call of Sequencer.Begin")
	}
}

func TestDeferredWaitsDoNotHidePanics(t *testing.T) {
	eachSource(t, func(folder string, f *ast.File) {
		for n := range ast.Preorder(f) {
			if deferred, ok := n.(*ast.DeferStmt); ok {
				if call := types.ExprString(deferred.Call); strings.HasSuffix(call, ".Wait()") {
					t.Errorf("%s: defer crash.Wait instead of %s", folder, call)
				}
			}
		}
	})
}
