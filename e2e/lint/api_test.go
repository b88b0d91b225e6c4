package lint

import (
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "add new entries to the lists in testdata")

// checkList compares lines with a list in testdata. With -update, it rewrites the list, unless that would remove a line
// from it.
func checkList(t *testing.T, name string, lines []string) {
	t.Helper()
	name, lines = "testdata/"+name, slices.Compact(slices.Sorted(slices.Values(lines)))
	listed := strings.FieldsFunc(readText(t, name), func(r rune) bool { return r == '\n' })
	slices.Sort(listed)
	missing := func(these, from []string) string {
		return strings.Join(slices.DeleteFunc(slices.Clone(these), func(line string) bool {
			_, found := slices.BinarySearch(from, line)
			return found
		}), "\n")
	}
	removed, added := missing(listed, lines), missing(lines, listed)
	switch {
	case removed != "":
		t.Errorf("these entries of %s are stable, but were removed or changed; see docs/reference/compatibility.md:\n%s", name, removed)
	case *update:
		if err := os.WriteFile(name, []byte(strings.Join(lines, "\n")+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	case added != "":
		t.Errorf("%s is out of date; run go test ./e2e/lint -update\nadded:\n%s", name, added)
	}
}

func readText(t *testing.T, name string) string {
	t.Helper()
	b, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// eachSource parses the product's Go files, without tests and benchmark programs.
func eachSource(t *testing.T, visit func(folder string, f *ast.File)) {
	skipped := regexp.MustCompile(`^(docs|e2e)$|/testdata$`)
	err := fs.WalkDir(os.DirFS("../.."), ".", func(p string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && p != "." && (skipped.MatchString(p) || testSupport.MatchString(p) || layer(p) < 0):
			return fs.SkipDir
		case !strings.HasSuffix(p, ".go") || strings.HasSuffix(p, "_test.go"):
			return nil
		}
		f, err := parser.ParseFile(token.NewFileSet(), "../../"+p, nil, parser.SkipObjectResolution)
		if err == nil {
			visit(path.Dir(p), f)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// typeText formats a type. It first removes the names of parameters and results, which callers do not depend on.
func typeText(typ ast.Expr) string {
	for n := range ast.Preorder(typ) {
		if fn, ok := n.(*ast.FuncType); ok {
			for _, list := range []*ast.FieldList{fn.Params, fn.Results} {
				if list == nil {
					continue
				}
				var unnamed []*ast.Field
				for _, field := range list.List {
					unnamed = append(unnamed, slices.Repeat([]*ast.Field{{Type: field.Type}}, max(1, len(field.Names)))...)
				}
				list.List = unnamed
			}
		}
	}
	return types.ExprString(typ)
}

// jsonFields returns the JSON fields that the types of a file declare, in the form "TYPE.FIELD GOTYPE".
func jsonFields(f *ast.File) (fields []string) {
	tag := regexp.MustCompile(`json:"([^",-][^",]*)`)
	for n := range ast.Preorder(f) {
		spec, ok := n.(*ast.TypeSpec)
		if !ok {
			continue
		}
		for n := range ast.Preorder(spec) {
			if field, ok := n.(*ast.Field); ok && field.Tag != nil {
				if m := tag.FindStringSubmatch(field.Tag.Value); m != nil {
					fields = append(fields, fmt.Sprintf("%s.%s %s", spec.Name, m[1], typeText(field.Type)))
				}
			}
		}
	}
	return fields
}

// These JSON fields appear in messages between nodes, in stored data, in the REST routes of plugins and in CLI output.
// A decoder skips a field that it does not know, so a rename would lose a value without any error.
func TestJSONFields(t *testing.T) {
	folders := regexp.MustCompile(`^(cluster/(replica|router|internal/(gossip|peers|pace|recovery))|cmd/cli|` +
		`core/(access|inspect|repair|settings|internal/record)|frontends/(bridge|sns|sqs)|internal/definitions|node(/.+)?|plugins/jsonschema)$`)
	commands := regexp.MustCompile(`^cmd/cli/internal/(command|setup|serve|demo|messaging|access|operate)$`)
	var lines []string
	eachSource(t, func(folder string, f *ast.File) {
		if commands.MatchString(folder) {
			folder = "cmd/cli" // the output does not depend on which package holds a command
		}
		if folders.MatchString(folder) {
			for _, field := range jsonFields(f) {
				lines = append(lines, folder+" "+field)
			}
		}
	})
	checkList(t, "json.txt", lines)
}

// A record that a build looks up under another name seems to be missing, and one with another version is rejected. This
// test recognizes the constants for such names and versions, and for the names of stored attributes, by their identifiers.
func TestStoredNamesAndVersions(t *testing.T) {
	folders := regexp.MustCompile(`^(cluster(/replica|/router|/internal/(link|mysql|postgres|raftlog/wal|sqllog))?|` +
		`core(/.+)?|frontends/(bridge(/internal/driver)?|destination|internal/awswire|mqtt(/convert|/state)?|sns)|` +
		`internal/definitions|node(/.+)?|storage)$`)
	identifier := regexp.MustCompile(`(?i)(version|format|prefix|records?|attribute|property)$|^Property`)
	unrelated := regexp.MustCompile(`^(max|min|attr)`)
	var lines []string
	eachSource(t, func(folder string, f *ast.File) {
		for _, decl := range f.Decls {
			constants, ok := decl.(*ast.GenDecl)
			if !ok || constants.Tok != token.CONST || !folders.MatchString(folder) {
				continue
			}
			for _, spec := range constants.Specs {
				c := spec.(*ast.ValueSpec)
				if name := c.Names[0].Name; len(c.Values) == 1 && identifier.MatchString(name) && !unrelated.MatchString(name) {
					lines = append(lines, folder+" "+name+" = "+types.ExprString(c.Values[0]))
				}
			}
		}
	})
	checkList(t, "stored.txt", lines)
}
