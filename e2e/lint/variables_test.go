package lint

import (
	"go/ast"
	"go/types"
	"slices"
	"testing"
	"testing/fstest"
)

// checkAssignments keeps package variables read-only, including their fields and elements. It cannot see a change that
// is made by a method, or through a copy of a pointer, slice or map.
func (in *inspector) checkAssignments() {
	for folder, files := range in.sources {
		info := &types.Info{Uses: map[*ast.Ident]types.Object{}}
		config := types.Config{Error: func(error) {}} // imports stay unresolved, because only scopes matter
		pkg, _ := config.Check(folder, in.tokens, files, info)
		for _, f := range files {
			for n := range ast.Preorder(f) {
				for _, target := range writeTargets(n) {
					object := info.Uses[rootIdent(target)]
					_, imported := object.(*types.PkgName)
					if imported || object != nil && object.Parent() == pkg.Scope() {
						file := in.tokens.File(f.Pos()).Name()
						in.reportf("%s: assigns to the package variable %s", file, types.ExprString(target))
					}
				}
			}
		}
	}
}

// inPlaceFunctions lists common functions that change their first argument.
var inPlaceFunctions = []string{
	"clear", "copy", "delete", "maps.Copy", "maps.DeleteFunc", "slices.Compact", "slices.Delete", "slices.DeleteFunc",
	"slices.Reverse", "slices.Sort", "slices.SortFunc", "slices.SortStableFunc",
}

// writeTargets returns the expressions that n changes. An element may be nil.
func writeTargets(n ast.Node) []ast.Expr {
	switch n := n.(type) {
	case *ast.AssignStmt:
		return n.Lhs
	case *ast.IncDecStmt:
		return []ast.Expr{n.X}
	case *ast.RangeStmt:
		return []ast.Expr{n.Key, n.Value}
	case *ast.CallExpr:
		if len(n.Args) > 0 && slices.Contains(inPlaceFunctions, types.ExprString(n.Fun)) {
			return n.Args[:1]
		}
	}
	return nil
}

// rootIdent returns x for an expression such as x.f[i], and nil for the result of a call.
func rootIdent(e ast.Expr) *ast.Ident {
	switch e := ast.Unparen(e).(type) {
	case *ast.Ident:
		return e
	case *ast.SelectorExpr:
		return rootIdent(e.X)
	case *ast.IndexExpr:
		return rootIdent(e.X)
	case *ast.SliceExpr:
		return rootIdent(e.X)
	case *ast.StarExpr:
		return rootIdent(e.X)
	}
	return nil
}

func TestAssignmentsToPackageVariablesAreDetected(t *testing.T) {
	const variables = "package core\nvar count int\nvar list []int\nvar table map[int]*struct{ n int }\n"
	for statement, want := range map[string]int{
		"_ = table[count]":                0,
		"count := 1; count++":             0,
		"slices.Sort(slices.Clone(list))": 0,
		"count = 1":                       1,
		"count++":                         1,
		"for count = range 3 {}":          1,
		"(*table[0]).n += 1":              1,
		"delete(table, 0)":                1,
		"slices.Sort(list[1:])":           1,
		"os.Args = nil":                   1,
		"os.Expand(func() { count-- })":   1,
	} {
		repo := validRepository()
		repo["core/a.go"] = &fstest.MapFile{Data: []byte(variables)}
		repo["core/b.go"] = &fstest.MapFile{Data: []byte(`package core; import ("os"; "slices"); func f() {` + statement + "}")}
		if got := inspect(repo); len(got) != want {
			t.Errorf("%s: findings are %q, want %d", statement, got, want)
		}
	}
}
