package lint

import (
	"cmp"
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

// stablePackages returns the packages that docs/compatibility.md declares stable.
func stablePackages() []string {
	return []string{
		".", "cmd/cli", "configs", "configs/elasticmq",
		"core", "core/access", "core/claim", "core/event", "core/message", "core/settings", "core/traffic",
		"frontends", "frontends/frontendtest", "plugins", "plugins/plugintest",
	}
}

// symbol identifies an exported name. The member is a field or a method, or empty.
type symbol struct{ folder, name, member string }

func (s symbol) String() string {
	return strings.TrimSuffix(path.Join("broker", s.folder)+"."+s.name+"."+s.member, ".")
}

// goAPI resolves the exported names of the module and decides which are stable. It reads only the module's own source,
// so it needs no build. The types of other modules stay unresolved.
type goAPI struct {
	t          *testing.T
	fsys       fs.FS
	tokens     *token.FileSet
	info       types.Info
	packages   map[string]*types.Package // by folder
	symbols    map[token.Pos]symbol      // by the position of the declaration
	marks      map[symbol]string         // "Stable:", "Unstable:" or empty
	signatures map[symbol][]ast.Node
}

func newGoAPI(t *testing.T, fsys fs.FS) *goAPI {
	return &goAPI{
		t: t, fsys: fsys, tokens: token.NewFileSet(), info: types.Info{Uses: map[*ast.Ident]types.Object{}},
		packages: map[string]*types.Package{}, symbols: map[token.Pos]symbol{}, marks: map[symbol]string{},
		signatures: map[symbol][]ast.Node{},
	}
}

// stable applies the rules of docs/compatibility.md: a name follows its mark, or else its package. The members of a
// marked type are stable only if they say so.
func (a *goAPI) stable(s symbol) bool {
	a.load(s.folder)
	if mark := a.marks[s]; mark != "" {
		return mark == "Stable:"
	}
	return a.marks[symbol{s.folder, s.name, ""}] == "" && slices.Contains(stablePackages(), s.folder)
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
	f, err := parser.ParseFile(a.tokens, name, source, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		a.t.Fatal(err)
	}
	return f
}

func (a *goAPI) declareFile(folder string, f *ast.File) {
	for _, decl := range f.Decls {
		switch d := decl.(type) {
		case *ast.FuncDecl:
			if d.Recv == nil {
				a.declare(symbol{folder, d.Name.Name, ""}, d.Name, d.Doc, d.Type)
			} else {
				a.declare(symbol{folder, receiverType(d.Recv), d.Name.Name}, d.Name, d.Doc, d.Type, d.Recv)
			}
		case *ast.GenDecl:
			var typ ast.Expr // a constant without a value repeats the type of the previous one
			for _, spec := range d.Specs {
				switch spec := spec.(type) {
				case *ast.ValueSpec:
					if spec.Type != nil || spec.Values != nil {
						typ = spec.Type
					}
					for _, name := range spec.Names {
						s := symbol{folder, name.Name, ""}
						a.declare(s, name, spec.Doc, typ)
						a.marks[s] = cmp.Or(a.marks[s], stabilityMark(d.Doc))
					}
				case *ast.TypeSpec:
					a.declareType(symbol{folder, spec.Name.Name, ""}, spec, cmp.Or(spec.Doc, d.Doc))
				}
			}
		}
	}
}

func (a *goAPI) declareType(s symbol, spec *ast.TypeSpec, doc *ast.CommentGroup) {
	var members []*ast.Field
	var signature []ast.Node
	switch typ := spec.Type.(type) {
	case *ast.StructType:
		members = typ.Fields.List
	case *ast.InterfaceType:
		members = typ.Methods.List
	case *ast.SelectorExpr: // a name for another package's type, whose members follow that package
	default:
		signature = append(signature, typ)
	}
	for _, m := range members {
		if id, local := m.Type.(*ast.Ident); len(m.Names) == 0 && (!local || id.IsExported()) {
			signature = append(signature, m.Type)
		}
		for _, name := range m.Names {
			a.declare(symbol{s.folder, s.name, name.Name}, name, m.Doc, m.Type)
		}
	}
	if stabilityMark(doc) != "" {
		signature = nil // at most the name is stable
	}
	a.declare(s, spec.Name, doc, signature...)
}

func (a *goAPI) declare(s symbol, name *ast.Ident, doc *ast.CommentGroup, signature ...ast.Node) {
	if name.IsExported() && ast.IsExported(s.name) {
		a.symbols[name.Pos()] = s
		a.marks[s] = cmp.Or(a.marks[s], stabilityMark(doc))
		a.signatures[s] = append(a.signatures[s], signature...)
	}
}

var markPattern = regexp.MustCompile(`(?m)^(Stable|Unstable):`)

func stabilityMark(doc *ast.CommentGroup) string { return markPattern.FindString(doc.Text()) }

// unstableUses returns a finding for each unstable name that n refers to.
func (a *goAPI) unstableUses(user string, n ast.Node) (findings []string) {
	if n == nil {
		return nil
	}
	for n := range ast.Preorder(n) {
		if id, ok := n.(*ast.Ident); ok && a.info.Uses[id] != nil {
			if s, ours := a.symbols[a.info.Uses[id].Pos()]; ours && !a.stable(s) {
				findings = append(findings, fmt.Sprintf("%s uses %s, which is unstable", user, s))
			}
		}
	}
	return findings
}

// checkSignatures reports the unstable types in the stable signatures of the loaded packages.
func (a *goAPI) checkSignatures() (findings []string) {
	for s, signature := range a.signatures {
		if a.stable(s) {
			for _, n := range signature {
				findings = append(findings, a.unstableUses(s.String(), n)...)
			}
		}
	}
	slices.Sort(findings)
	return slices.Compact(findings)
}

// checkExample reports the unstable names that the files of one package use, including fields and methods.
func (a *goAPI) checkExample(sources map[string]string) (findings []string) {
	var files []*ast.File
	for name, source := range sources {
		files = append(files, a.parse(name, source))
	}
	config := types.Config{Importer: a, Error: func(error) {}}
	_, _ = config.Check("example", a.tokens, files, &a.info) // other tests compile the examples
	for _, f := range files {
		findings = append(findings, a.unstableUses(a.tokens.File(f.Pos()).Name(), f)...)
	}
	return findings
}

func TestStableSignaturesNameStableTypes(t *testing.T) {
	a := newGoAPI(t, os.DirFS("../.."))
	eachSource(t, func(folder string, _ *ast.File) { a.load(folder) })
	for _, finding := range a.checkSignatures() {
		t.Error(finding)
	}
}

func TestExamplesUseStableNames(t *testing.T) {
	a := newGoAPI(t, os.DirFS("../.."))
	examples := []map[string]string{a.read("example_test.go"), a.read("plugins/example_test.go"), a.read("e2e/testdata/linefrontend/*.go")}
	program := regexp.MustCompile("(?s)```go\n(package \\w+\\s+import .*?)```")
	for _, pattern := range []string{"*.md", "docs/*.md"} {
		for page, text := range a.read(pattern) {
			for _, m := range program.FindAllStringSubmatch(text, -1) {
				examples = append(examples, map[string]string{page: m[1]})
			}
		}
	}
	for _, example := range examples {
		for _, finding := range a.checkExample(example) {
			t.Error(finding)
		}
	}
}

// sampleAPI returns a module with every kind of mark. The given declaration is added to its stable package.
func sampleAPI(t *testing.T, declaration string) *goAPI {
	a := newGoAPI(t, fstest.MapFS{
		"core/budget/a.go": {Data: []byte("package budget\ntype Limit struct{ Max int }\n// Stable: yes.\ntype Pool struct{}\n")},
		"core/a.go": {Data: []byte(`package core
			import ("context"; "` + module + `/core/budget")
			type Limit = budget.Limit
			// Unstable: yes.
			type Router interface{ Route(budget.Limit) }
			// Stable: only the name.
			type Engine struct{ Limit budget.Limit }
			func (Engine) Drain() {}
			// Stable: yes.
			func (Engine) Client(context.Context) Client
			type Client struct {
				Pool *budget.Pool
				// Unstable: yes.
				Router Router
			}
			` + declaration)},
	})
	a.load("core")
	return a
}

func TestUnstableTypesInSignaturesAreDetected(t *testing.T) {
	for declaration, want := range map[string]int{
		"func F(Limit, Engine) budget.Pool":     0,
		"type T struct{ r Router }":             0,
		"// Unstable: yes.\nfunc F(Router)":     0,
		"func F(context.Context, Router)":       1,
		"func (Client) F() []*budget.Limit":     1,
		"type T struct{ F func(Router) }":       1,
		"type T struct{ budget.Limit }":         1,
		"type T interface{ Router }":            1,
		"type T map[string]Router":              1,
		"var V Router":                          1,
		"// Stable: x\nfunc (Engine) F(Router)": 1,
	} {
		if got := sampleAPI(t, declaration).checkSignatures(); len(got) != want {
			t.Errorf("%s: findings are %q, want %d", declaration, got, want)
		}
	}
}

func TestUnstableNamesInExamplesAreDetected(t *testing.T) {
	for expression, want := range map[string]int{
		"e.Client(context.TODO()).Pool":   0,
		"core.Limit{}":                    0,
		"core.Limit{Max: 1}":              1,
		"core.Router(nil)":                1,
		"e.Drain":                         1,
		"func() { e.Drain() }":            1,
		"e.Client(context.TODO()).Router": 1,
		"core.Client{}.Router.Route":      2,
	} {
		source := fmt.Sprintf("package p\nimport (\"context\"; \"fmt\"; %q)\nfunc f(e core.Engine) { fmt.Print(%s) }", module+"/core", expression)
		if got := sampleAPI(t, "").checkExample(map[string]string{"a.go": source}); len(got) != want {
			t.Errorf("%s: findings are %q, want %d", expression, got, want)
		}
	}
}
