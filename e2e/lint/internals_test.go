package lint

import (
	"go/ast"
	"go/types"
	"path"
	"regexp"
	"slices"
	"strings"
)

// forbiddenMembers maps patterns for the names of functions, methods, constants and fields to the reason why product
// code must not use them. The rule ignores what a name belongs to, so it needs no type information.
var forbiddenMembers = map[*regexp.Regexp]string{
	regexp.MustCompile(`^(NewAt|UnsafeAddr|UnsafePointer|FieldByName(Func)?)$`): "reaches private fields",

	regexp.MustCompile(`^Goexit$`):         "can end a dependency's goroutine",
	regexp.MustCompile(`^SetLogger(V2)?$`): "hooks into a dependency's log",
	regexp.MustCompile(`^VERSION$`):        "ties the code to a dependency's version",
	regexp.MustCompile(`JetStream`):        "belongs to JetStream",
}

// stackReaders lists the functions that reveal the names of a dependency's private functions.
var stackReaders = []string{
	"runtime.Caller", "runtime.Callers", "runtime.Stack", "runtime/debug.Stack", "runtime/pprof.Lookup",
}

// checkInternals keeps a product file to the public API of its dependencies, and away from JetStream.
func (in *inspector) checkInternals(p string, f *ast.File) {
	for _, group := range f.Comments {
		for _, comment := range group.List {
			if strings.HasPrefix(comment.Text, "//go:linkname") {
				in.reportf("%s: uses go:linkname, which reaches private names", p)
			}
		}
	}
	imports := map[string]string{} // import paths by local name
	for _, spec := range f.Imports {
		imported := strings.Trim(spec.Path.Value, "\"`")
		if slices.Contains(strings.Split(imported, "/"), "jetstream") {
			in.reportf("%s: imports JetStream package %s", p, imported)
		}
		name := path.Base(imported)
		if spec.Name != nil {
			name = spec.Name.Name
		}
		imports[name] = imported
	}
	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.KeyValueExpr:
			if field, ok := n.Key.(*ast.Ident); ok {
				in.checkMember(p, field.Name)
			}
		case *ast.SelectorExpr:
			in.checkMember(p, n.Sel.Name)
		}
		return true
	})
	if path.Dir(p) != "internal/crash" { // it inspects only this module's frames
		in.checkStacks(p, f, imports)
	}
}

func (in *inspector) checkMember(p, name string) {
	for pattern, reason := range forbiddenMembers {
		if pattern.MatchString(name) {
			in.reportf("%s: uses %s, which %s", p, name, reason)
		}
	}
}

// checkStacks allows a stack to be read in only one way: as the argument string(debug.Stack()) of a logger's Error method.
func (in *inspector) checkStacks(p string, f *ast.File, imports map[string]string) {
	logged := map[ast.Node]bool{}
	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.CallExpr:
			if method, ok := n.Fun.(*ast.SelectorExpr); ok && method.Sel.Name == "Error" {
				for _, arg := range n.Args {
					logged[arg] = types.ExprString(arg) == "string(debug.Stack())"
				}
			}
		case *ast.SelectorExpr:
			if name := imports[types.ExprString(n.X)] + "." + n.Sel.Name; slices.Contains(stackReaders, name) {
				in.reportf("%s: reads a stack with %s, but a stack may only be logged", p, name)
			}
		}
		return !logged[n]
	})
}
