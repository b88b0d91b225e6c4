package lint

import (
	"errors"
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
	"testing/fstest"
)

// stableList is the only source of the promise about the Go API. No tool writes to it.
const stableList = "testdata/go-stable.txt"

// symbol identifies an exported name. The member is a field or a method, or empty.
type symbol struct{ folder, name, member string }

func (s symbol) String() string {
	return strings.TrimSuffix(path.Join("broker", s.folder)+" "+s.name+"."+s.member, ".")
}

// declaration is what one line of the list can promise.
type declaration struct {
	symbol
	typ         ast.Expr // the type that the line shows, or nil
	inInterface bool
}

// goAPI compares the exported names of a module with a list of stable names. It reads only the module's own source, so
// it needs no build. The types of other modules stay unresolved.
type goAPI struct {
	t        *testing.T
	fsys     fs.FS
	tokens   *token.FileSet
	info     types.Info
	packages map[string]*types.Package // by folder
	symbols  map[token.Pos]symbol      // by the position of the declaration
	declared map[string]declaration    // by the line that would list it
	listed   map[string]bool           // the lines of the list
	stable   map[symbol]bool
}

func newGoAPI(t *testing.T, fsys fs.FS, list string) *goAPI {
	a := &goAPI{
		t: t, fsys: fsys, tokens: token.NewFileSet(), info: types.Info{Uses: map[*ast.Ident]types.Object{}},
		packages: map[string]*types.Package{}, symbols: map[token.Pos]symbol{}, declared: map[string]declaration{},
		listed: map[string]bool{}, stable: map[symbol]bool{},
	}
	for line := range strings.Lines(list) {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		pkg, _, _ := strings.Cut(line, " ")
		a.load(path.Join(".", strings.TrimPrefix(pkg, "broker")))
		a.listed[line] = true
		if d, ok := a.declared[line]; ok {
			a.stable[d.symbol] = true
		}
	}
	return a
}

// Import implements types.Importer.
func (a *goAPI) Import(importPath string) (*types.Package, error) {
	rest, ok := strings.CutPrefix(importPath+"/", module+"/")
	if !ok {
		return nil, errors.New("not in this module")
	}
	return a.load(path.Clean(rest)), nil
}

// load reads the declarations of a package, unless it has already done so.
func (a *goAPI) load(folder string) *types.Package {
	if a.packages[folder] == nil {
		var files []*ast.File
		for name, source := range a.read(path.Join(folder, "*.go")) {
			if !strings.HasSuffix(name, "_test.go") {
				f := a.parse(name, source)
				a.declareFile(folder, f)
				files = append(files, f)
			}
		}
		config := types.Config{Importer: a, IgnoreFuncBodies: true, Error: func(error) {}}
		a.packages[folder], _ = config.Check(path.Join(module, folder), a.tokens, files, &a.info)
	}
	return a.packages[folder]
}

// read returns the contents of the matching files, by name. There must be at least one.
func (a *goAPI) read(pattern string) map[string]string {
	names, _ := fs.Glob(a.fsys, pattern)
	if len(names) == 0 {
		a.t.Fatalf("no file matches %s", pattern)
	}
	sources := map[string]string{}
	for _, name := range names {
		b, err := fs.ReadFile(a.fsys, name)
		if err != nil {
			a.t.Fatal(err)
		}
		sources[name] = string(b)
	}
	return sources
}

func (a *goAPI) parse(name, source string) *ast.File {
	f, err := parser.ParseFile(a.tokens, name, source, parser.SkipObjectResolution)
	if err != nil {
		a.t.Fatal(err)
	}
	return f
}

func (a *goAPI) declareFile(folder string, f *ast.File) {
	for _, decl := range f.Decls {
		switch d := decl.(type) {
		case *ast.FuncDecl:
			s := symbol{folder, d.Name.Name, ""}
			if d.Recv != nil {
				s = symbol{folder, receiverType(d.Recv), d.Name.Name}
			}
			a.declare(d.Name, "", declaration{symbol: s, typ: d.Type})
		case *ast.GenDecl:
			var typ ast.Expr // a constant without a value repeats the type of the previous one
			for _, spec := range d.Specs {
				switch spec := spec.(type) {
				case *ast.ValueSpec:
					if spec.Type != nil || spec.Values != nil {
						typ = spec.Type
					}
					for _, name := range spec.Names {
						a.declare(name, d.Tok.String(), declaration{symbol: symbol{folder, name.Name, ""}, typ: typ})
					}
				case *ast.TypeSpec:
					a.declareType(symbol{folder, spec.Name.Name, ""}, spec)
				}
			}
		}
	}
}

func (a *goAPI) declareType(s symbol, spec *ast.TypeSpec) {
	if spec.Assign.IsValid() {
		a.declare(spec.Name, "=", declaration{symbol: s, typ: spec.Type})
		return
	}
	kind := "type"
	var members []*ast.Field
	switch typ := spec.Type.(type) {
	case *ast.StructType:
		kind = "struct"
		members = typ.Fields.List
	case *ast.InterfaceType:
		kind = "interface"
		members = typ.Methods.List
	default: // the list may show or omit the underlying type
		a.declare(spec.Name, kind, declaration{symbol: s, typ: typ})
	}
	a.declare(spec.Name, kind, declaration{symbol: s})
	for _, m := range members {
		d := declaration{symbol: s, typ: m.Type, inInterface: kind == "interface"}
		if len(m.Names) == 0 {
			a.declare(spec.Name, "embeds", d)
		}
		for _, name := range m.Names {
			d.member = name.Name
			a.declare(name, "", d)
		}
	}
}

func (a *goAPI) declare(name *ast.Ident, kind string, d declaration) {
	if !ast.IsExported(d.name) {
		return
	}
	line := strings.TrimSpace(d.String() + " " + kind)
	if d.typ != nil {
		line += " " + typeText(d.typ)
	}
	a.symbols[name.Pos()] = d.symbol
	a.declared[line] = d
}

// unstableUses returns a finding for each name of the module that n refers to and that is not listed.
func (a *goAPI) unstableUses(user string, n ast.Node) (findings []string) {
	for n := range ast.Preorder(n) {
		if id, ok := n.(*ast.Ident); ok && a.info.Uses[id] != nil {
			if s, ours := a.symbols[a.info.Uses[id].Pos()]; ours && !a.stable[s] {
				findings = append(findings, fmt.Sprintf("%s uses %s, which is not stable", user, s))
			}
		}
	}
	return findings
}

// checkDeclarations reports the lines that the code does not match, and the names that the listed ones depend on but
// that are missing from the list.
func (a *goAPI) checkDeclarations() (findings []string) {
	for line := range a.listed {
		if _, ok := a.declared[line]; !ok {
			findings = append(findings, line+" was removed or changed; see docs/reference/compatibility.md")
		}
	}
	for line, d := range a.declared {
		stableOwner := a.stable[symbol{d.folder, d.name, ""}]
		switch {
		case !a.listed[line]:
			if d.inInterface && stableOwner {
				findings = append(findings, line+" is not listed, and breaks the implementations of a stable interface")
			}
		case !stableOwner:
			findings = append(findings, line+" belongs to a type that is not stable")
		case d.typ != nil:
			findings = append(findings, a.unstableUses(d.String(), d.typ)...)
		}
	}
	slices.Sort(findings)
	return findings
}

// resolve parses the files of one package and resolves their names.
func (a *goAPI) resolve(sources map[string]string) (files []*ast.File) {
	for name, source := range sources {
		files = append(files, a.parse(name, source))
	}
	config := types.Config{Importer: a, Error: func(error) {}}
	_, _ = config.Check("example", a.tokens, files, &a.info) // other tests compile the examples
	return files
}

// checkExample reports the unstable names that the files of one package use, including fields and methods.
func (a *goAPI) checkExample(sources map[string]string) (findings []string) {
	for _, f := range a.resolve(sources) {
		findings = append(findings, a.unstableUses(a.tokens.File(f.Pos()).Name(), f)...)
	}
	return findings
}

// examples returns the sources of each example program.
func (a *goAPI) examples() []map[string]string {
	examples := []map[string]string{
		a.read("example*_test.go"),
		a.read("plugins/example_test.go"),
		a.read("frontends/frontendtest/tiny_test.go"), // quoted by the comment of package core
		a.read("e2e/testdata/linefrontend/*.go"),
		a.read("docs/examples/go-test/*.go"),
	}
	program := regexp.MustCompile("(?s)```go\n(package \\w+\\s+import .*?)```")
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md"} {
		for page, text := range a.read(pattern) {
			for _, m := range program.FindAllStringSubmatch(text, -1) {
				examples = append(examples, map[string]string{page: m[1]})
			}
		}
	}
	return examples
}

func TestStableNamesKeepTheirSignatures(t *testing.T) {
	for _, finding := range newGoAPI(t, os.DirFS("../.."), readText(t, stableList)).checkDeclarations() {
		t.Errorf("%s: %s", stableList, finding)
	}
}

func TestExamplesUseStableNames(t *testing.T) {
	a := newGoAPI(t, os.DirFS("../.."), readText(t, stableList))
	for _, example := range a.examples() {
		for _, finding := range a.checkExample(example) {
			t.Error(finding)
		}
	}
}

// sampleAPI returns a small module. The source is added to its package core, and the line to its list.
func sampleAPI(t *testing.T, source, line string) *goAPI {
	return newGoAPI(t, fstest.MapFS{
		"core/budget/a.go": {Data: []byte("package budget\ntype Limit struct{ Max int }\ntype Pool struct{}\n")},
		"core/a.go": {Data: []byte(`package core
			import ("context"; "` + module + `/core/budget")
			type Limit = budget.Limit
			type Router interface{ Route() }
			type Engine struct{}
			func (Engine) Drain() {}
			func (Engine) Client(context.Context) Client
			type Client struct { Limit Limit; Router Router }
			` + source)},
	}, `# A comment.
		broker/core/budget Limit struct
		broker/core Limit = budget.Limit
		broker/core Engine struct
		broker/core Engine.Client func(context.Context) Client
		broker/core Client struct
		broker/core Client.Limit Limit
		`+line)
}

func TestBrokenPromisesAreDetected(t *testing.T) {
	for _, c := range []struct{ source, line, want string }{
		{"func F(a, b Limit)", "F func(Limit, Limit)", ""},
		{"type T struct{ R Router; budget.Pool }", "T struct", ""},
		{"type T func(Router)", "T type", ""},
		{"", "F func()", "removed or changed"},
		{"func F(int)", "F func()", "removed or changed"},
		{"type T budget.Limit", "T = budget.Limit", "removed or changed"},
		{"type T interface{ Added() }", "T interface", "breaks the implementations"},
		{"type T interface{ Router }", "T interface", "breaks the implementations"},
		{"type T struct{ F int }", "T.F int", "belongs to a type"},
		{"func F(context.Context, Router)", "F func(context.Context, Router)", "uses broker/core Router"},
		{"func (Client) F() []*budget.Pool", "Client.F func() []*budget.Pool", "uses broker/core/budget Pool"},
		{"type T struct{ Router }", "T embeds Router", "uses broker/core Router"},
		{"type T map[string]Router", "T type map[string]Router", "uses broker/core Router"},
		{"type T = Router", "T = Router", "uses broker/core Router"},
		{"var V Router", "V var Router", "uses broker/core Router"},
	} {
		got := strings.Join(sampleAPI(t, c.source, "broker/core "+c.line).checkDeclarations(), "\n")
		if !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%q listed as %q: findings are %q, want %q", c.source, c.line, got, c.want)
		}
	}
}

func TestUnstableNamesInExamplesAreDetected(t *testing.T) {
	for expression, want := range map[string]int{
		"e.Client(context.TODO()).Limit":  0,
		"core.Limit{}":                    0,
		"core.Limit{Max: 1}":              1,
		"core.Router(nil)":                1,
		"e.Drain":                         1,
		"func() { e.Drain() }":            1,
		"e.Client(context.TODO()).Router": 1,
		"core.Client{}.Router.Route":      2,
	} {
		source := fmt.Sprintf("package p\nimport (\"context\"; \"fmt\"; %q)\nfunc f(e core.Engine) { fmt.Print(%s) }", module+"/core", expression)
		if got := sampleAPI(t, "", "").checkExample(map[string]string{"a.go": source}); len(got) != want {
			t.Errorf("%s: findings are %q, want %d", expression, got, want)
		}
	}
}
