package lint

import (
	"flag"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

var update = flag.Bool("update", false, "rewrite the lists of exported names in testdata")

// TestExportedNames compares the exported names of the packages that plugins use most with checked-in lists, so that a
// reviewer sees every change to the API.
func TestExportedNames(t *testing.T) {
	for _, folder := range []string{"core", "plugins"} {
		names, list := exportedNames(t, "../../"+folder), "testdata/"+folder+".txt"
		if *update {
			if err := os.WriteFile(list, []byte(strings.Join(names, "\n")+"\n"), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		want, err := os.ReadFile(list)
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(strings.Fields(string(want)), names); diff != "" {
			t.Errorf("the exported names of %s have changed; if that is intended, run go test ./e2e/lint -update (-listed +found):\n%s", folder, diff)
		}
	}
}

// exportedNames returns the sorted exported constants, variables, functions, types and methods of a package. It leaves out
// struct fields.
func exportedNames(t *testing.T, dir string) (names []string) {
	files, _ := filepath.Glob(dir + "/*.go") // the pattern is valid
	for _, file := range files {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		f, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		ast.FileExports(f)
		ast.Inspect(f, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.FuncDecl:
				if receiver := receiverType(n.Recv); receiver == "" || ast.IsExported(receiver) {
					names = append(names, strings.TrimPrefix(receiver+"."+n.Name.Name, "."))
				}
			case *ast.ValueSpec:
				for _, name := range n.Names {
					names = append(names, name.Name)
				}
			case *ast.TypeSpec:
				names = append(names, n.Name.Name)
				if declared, ok := n.Type.(*ast.InterfaceType); ok {
					for _, m := range declared.Methods.List {
						for _, name := range m.Names {
							names = append(names, n.Name.Name+"."+name.Name)
						}
					}
				}
			default:
				return true
			}
			return false
		})
	}
	slices.Sort(names)
	return slices.DeleteFunc(names, func(name string) bool { return name == "_" })
}
