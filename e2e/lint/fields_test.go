package lint

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

const lanesFolder = "core/internal/lanes"

// checkFieldWrites reports where the package in folder, without its tests, writes a field that the package in owner
// declares, or a part of such a field. It does not follow pointers that are stored in variables.
func (a *goAPI) checkFieldWrites(folder, owner string) (findings []string) {
	var files []*ast.File
	for name, source := range a.read(path.Join(folder, "*.go")) {
		if !strings.HasSuffix(name, "_test.go") {
			files = append(files, a.parse(name, source))
		}
	}
	config := types.Config{Importer: a, Error: func(error) {}}
	_, _ = config.Check(path.Join(module, folder), a.tokens, files, &a.info) // the types of other modules stay unresolved
	for _, f := range files {
		for n := range ast.Preorder(f) {
			for _, target := range writeTargets(n) {
				if a.inFieldOf(target, a.load(owner)) {
					findings = append(findings, fmt.Sprintf("%s: change %s through a method in %s",
						a.tokens.Position(target.Pos()), types.ExprString(target), owner))
				}
			}
		}
	}
	slices.Sort(findings)
	return findings
}

// inFieldOf reports whether e is a field that owner declares, or a part of one. If a field is unresolved, because its
// struct has passed through another module's generic function, its name decides.
func (a *goAPI) inFieldOf(e ast.Expr, owner *types.Package) bool {
	switch e := ast.Unparen(e).(type) {
	case *ast.SelectorExpr:
		field := a.info.Uses[e.Sel]
		return field != nil && field.Pkg() == owner || field == nil && hasField(owner, e.Sel.Name) || a.inFieldOf(e.X, owner)
	case *ast.IndexExpr:
		return a.inFieldOf(e.X, owner)
	case *ast.SliceExpr:
		return a.inFieldOf(e.X, owner)
	case *ast.StarExpr:
		return a.inFieldOf(e.X, owner)
	}
	return false
}

// hasField reports whether a struct type of p has an exported field with the given name.
func hasField(p *types.Package, name string) bool {
	return token.IsExported(name) && slices.ContainsFunc(p.Scope().Names(), func(typeName string) bool {
		member, _, _ := types.LookupFieldOrMethod(p.Scope().Lookup(typeName).Type(), true, p, name)
		_, ok := member.(*types.Var)
		return ok
	})
}

func TestCoreWritesNoFieldOfLanes(t *testing.T) {
	api := newGoAPI(t, os.DirFS("../.."), "")
	for _, folder := range []string{"core", "core/internal/commit"} {
		for _, finding := range api.checkFieldWrites(folder, lanesFolder) {
			t.Error(finding)
		}
	}
}

func TestFieldWritesAreDetected(t *testing.T) {
	for statement, want := range map[string]int{
		"q.lane.Count = 1":                       1,
		"q.lane.Count++":                         1,
		"(q.lane.Count) -= 2":                    1,
		"q.Count, q.lane.Count = 1, 2":           1,
		"q.Seqs = nil":                           1,
		"q.lane.Seqs[0] = 1":                     1,
		"*q.lane.Next = lanes.Lane{}":            1,
		"clear(q.lane.Seqs[1:])":                 1,
		"for q.lane.Count = range 3 {}":          1,
		"go func() { l := q.lane; l.Count-- }()": 1,
		"cmp.Or(q.lane, nil).Count = 1":          1,
		"q.Count = q.lane.Count":                 0,
		"q.lane = &lanes.Lane{Count: 1}":         0,
		"m := map[int]int{}; m[q.lane.Count]++":  0,
		"for range q.lane.Seqs {}":               0,
	} {
		a := newGoAPI(t, fstest.MapFS{
			lanesFolder + "/a.go": {Data: []byte("package lanes\ntype Lane struct{ Count int; Seqs []int; Next *Lane }")},
			"core/a_test.go":      {Data: []byte("package core\nfunc g(q *queue) { q.lane.Count++ }")},
			"core/a.go": {Data: []byte(`package core
				import ("cmp"; "` + path.Join(module, lanesFolder) + `")
				type queue struct{ lanes.Lane; lane *lanes.Lane; Count int }
				func f(q *queue) { ` + statement + ` }`)},
		}, "")
		if got := a.checkFieldWrites("core", lanesFolder); len(got) != want {
			t.Errorf("%s: findings are %q, want %d", statement, got, want)
		}
	}
}
