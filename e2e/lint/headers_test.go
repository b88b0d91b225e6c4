package lint

import (
	"go/ast"
	"go/token"
	"go/types"
	"slices"
	"testing"
	"testing/fstest"
)

// checkHeaders reports statements that a reader can overlook because they are in the header of an if or a switch.
func (in *inspector) checkHeaders(p string, f *ast.File, tokens *token.FileSet) {
	for n := range ast.Preorder(f) {
		if s := hiddenStatement(n); s != nil {
			in.reportf("%s:%d: move the statement in this header to its own line", p, tokens.Position(s.Pos()).Line)
		}
	}
}

// hiddenStatement returns the init statement of an if or a switch, unless it declares variables or assigns a value that
// the condition uses. It returns nil for all other nodes.
func hiddenStatement(n ast.Node) ast.Stmt {
	init, conditions := header(n)
	assign, ok := init.(*ast.AssignStmt)
	if !ok {
		return init
	}
	tested := func(target ast.Expr) bool {
		return slices.ContainsFunc(conditions, func(c ast.Node) bool { return mentions(c, types.ExprString(target)) })
	}
	if assign.Tok == token.DEFINE || assign.Tok == token.ASSIGN && slices.ContainsFunc(assign.Lhs, tested) {
		return nil
	}
	return init
}

// header returns the init statement of an if or a switch, and the expressions that select its branch.
func header(n ast.Node) (init ast.Stmt, conditions []ast.Node) {
	switch n := n.(type) {
	case *ast.IfStmt:
		return n.Init, []ast.Node{n.Cond}
	case *ast.TypeSwitchStmt:
		return n.Init, []ast.Node{n.Assign}
	case *ast.SwitchStmt:
		if n.Tag != nil {
			conditions = append(conditions, n.Tag)
		}
		for _, clause := range n.Body.List {
			for _, e := range clause.(*ast.CaseClause).List {
				conditions = append(conditions, e)
			}
		}
		return n.Init, conditions
	}
	return nil, nil
}

// mentions reports whether n contains an expression with the given text. The field in x.f is not the variable f.
func mentions(n ast.Node, text string) bool {
	fields := map[ast.Expr]bool{}
	for n := range ast.Preorder(n) {
		if sel, ok := n.(*ast.SelectorExpr); ok {
			fields[sel.Sel] = true
		}
		if e, ok := n.(ast.Expr); ok && !fields[e] && types.ExprString(e) == text {
			return true
		}
	}
	return false
}

func TestHiddenStatementsAreDetected(t *testing.T) {
	for statement, hidden := range map[string]bool{
		"if mu.RUnlock(); !ok {}":               true,
		"if <-done; ok {}":                      true,
		"if n++; n > 1 {}":                      true,
		"if n--; n == 0 {}":                     true,
		"if n += k; n > 1 {}":                   true,
		"if c <- n; n > 1 {}":                   true,
		"if n = 1; ok {}":                       true,
		"if n = 1; q.n > 1 {}":                  true,
		"if q.n = 1; q.m > n {}":                true,
		"if _ = f(); ok {}":                     true,
		"if ok {} else if f(); done {}":         true,
		"go func() { if f(); ok {} }()":         true,
		"switch n++; n {}":                      true,
		"switch n = 1; { case ok: use(n) }":     true,
		"switch f(); v.(type) {}":               true,
		"if ok {}":                              false,
		"if n := f(); ok { use(n) }":            false,
		"if n, err = f(); err != nil {}":        false,
		"if q.m[k] = f(); !q.m[k].valid() {}":   false,
		"switch n = f(); n {}":                  false,
		"switch err = f(); { case err != nil:}": false,
		"switch v = f(); v.(type) {}":           false,
		"for n = 0; ok; n++ {}":                 false,
	} {
		for _, file := range []string{"core/a.go", "core/a_test.go"} {
			repo := validRepository()
			repo[file] = &fstest.MapFile{Data: []byte("package core\nfunc f() {\n" + statement + "\n}\n")}
			var want []string
			if hidden {
				want = []string{file + ":3: move the statement in this header to its own line"}
			}
			if got := inspect(repo); !slices.Equal(got, want) {
				t.Errorf("%s: findings are %q, want %q", statement, got, want)
			}
		}
	}
}
