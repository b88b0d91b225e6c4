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

// stablePackages returns the packages whose names become stable if a guide uses them.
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
	companions map[symbol][]symbol // an interface's methods, and the other constants of a constant's block
	aliases    map[symbol]ast.Node
	promised   map[symbol]bool // the stable names
}

func newGoAPI(t *testing.T, fsys fs.FS) *goAPI {
	return &goAPI{
		t: t, fsys: fsys, tokens: token.NewFileSet(), info: types.Info{Uses: map[*ast.Ident]types.Object{}},
		packages: map[string]*types.Package{}, symbols: map[token.Pos]symbol{}, marks: map[symbol]string{},
		signatures: map[symbol][]ast.Node{}, companions: map[symbol][]symbol{},
		aliases: map[symbol]ast.Node{}, promised: map[symbol]bool{},
	}
}

// moduleAPI finds the stable names of this module; see docs/contributing/changing-the-code.md#change-a-format.
func moduleAPI(t *testing.T) *goAPI {
	a := newGoAPI(t, os.DirFS("../.."))
	eachSource(t, func(folder string, _ *ast.File) { a.load(folder) })
	for s, mark := range a.marks {
		if s.folder == "." || mark == "Stable:" {
			a.promise(s)
		}
	}
	for _, example := range a.examples() {
		for _, f := range a.resolve(example) {
			a.promise(a.uses(f)...)
		}
	}
	a.promiseMentioned(readText(t, "../../docs/advanced/embedding.md") + readText(t, "../../docs/advanced/plugins.md"))
	a.promiseListed(readText(t, "testdata/go-stable.txt"))
	return a
}

// promiseListed keeps the names in the list stable, whether or not a guide still mentions them.
func (a *goAPI) promiseListed(list string) {
	for _, m := range regexp.MustCompile(`(?m)^broker/?(\S*) (\w+)\.?(\w*)`).FindAllStringSubmatch(list, -1) {
		a.promise(symbol{path.Clean(m[1]), m[2], m[3]})
	}
}

// promise makes the eligible symbols stable, together with the names that a caller needs in order to use them.
func (a *goAPI) promise(symbols ...symbol) {
	for _, s := range symbols {
		if a.promised[s] || !a.eligible(s) {
			continue
		}
		a.promised[s] = true
		a.promise(symbol{s.folder, s.name, ""})
		a.promise(a.companions[s]...)
		a.promise(a.uses(a.aliases[s])...)
		for _, n := range a.signatures[s] {
			a.promise(a.uses(n)...)
		}
	}
}

// promiseMentioned promises the names in a guide's code blocks and code spans. These are not complete programs, so it
// matches text: "package.Name", or a word in an excerpt from that package. Any word can name a member of a stable type.
func (a *goAPI) promiseMentioned(guide string) {
	words := map[string]bool{}
	selector, clause := regexp.MustCompile(`\w+(\.\w+)*`), regexp.MustCompile(`(?m)^package \w+`)
	for _, code := range regexp.MustCompile("(?s)```.*?```|`.*?`").FindAllString(guide, -1) {
		excerptOf := strings.TrimPrefix(clause.FindString(code), "package ")
		for _, names := range selector.FindAllString(code, -1) {
			qualifier := excerptOf
			for name := range strings.SplitSeq(names, ".") {
				words[name], words[qualifier+"."+name] = true, true
				qualifier = name
			}
		}
	}
	for before := -1; before != len(a.promised); {
		before = len(a.promised)
		for _, s := range a.symbols {
			if s.member == "" && words[path.Base(s.folder)+"."+s.name] || words[s.member] && a.promised[symbol{s.folder, s.name, ""}] {
				a.promise(s)
			}
		}
	}
}

// eligible reports whether a name may be stable. A name follows its mark, or else its package. The members of a marked
// type are eligible only if they say so.
func (a *goAPI) eligible(s symbol) bool {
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
			var constants []symbol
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
						if d.Tok == token.CONST && name.IsExported() {
							constants = append(constants, s)
						}
					}
				case *ast.TypeSpec:
					a.declareType(symbol{folder, spec.Name.Name, ""}, spec, cmp.Or(spec.Doc, d.Doc))
				}
			}
			for _, s := range constants {
				a.companions[s] = constants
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
		a.aliases[s] = typ
	default:
		signature = append(signature, typ)
	}
	for _, m := range members {
		if id, local := m.Type.(*ast.Ident); len(m.Names) == 0 && (!local || id.IsExported()) {
			signature = append(signature, m.Type)
		}
		for _, name := range m.Names {
			member := symbol{s.folder, s.name, name.Name}
			a.declare(member, name, m.Doc, m.Type)
			if _, ok := spec.Type.(*ast.InterfaceType); ok {
				a.companions[s] = append(a.companions[s], member)
			}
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

// uses returns the module's exported names that n refers to.
func (a *goAPI) uses(n ast.Node) (symbols []symbol) {
	if n == nil {
		return nil
	}
	for n := range ast.Preorder(n) {
		if id, ok := n.(*ast.Ident); ok && a.info.Uses[id] != nil {
			if s, ours := a.symbols[a.info.Uses[id].Pos()]; ours {
				symbols = append(symbols, s)
			}
		}
	}
	return symbols
}

// unstableUses returns a finding for each name in n that cannot be stable.
func (a *goAPI) unstableUses(user string, n ast.Node) (findings []string) {
	for _, s := range a.uses(n) {
		if !a.eligible(s) {
			findings = append(findings, fmt.Sprintf("%s uses %s, which is unstable", user, s))
		}
	}
	return findings
}

// checkSignatures reports the unstable types in the stable signatures of the loaded packages.
func (a *goAPI) checkSignatures() (findings []string) {
	for s, signature := range a.signatures {
		if a.promised[s] {
			for _, n := range signature {
				findings = append(findings, a.unstableUses(s.String(), n)...)
			}
		}
	}
	slices.Sort(findings)
	return slices.Compact(findings)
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

func TestStableSignaturesNameStableTypes(t *testing.T) {
	for _, finding := range moduleAPI(t).checkSignatures() {
		t.Error(finding)
	}
}

// examples returns the sources of each example program.
func (a *goAPI) examples() []map[string]string {
	examples := []map[string]string{a.read("example_test.go"), a.read("plugins/example_test.go"), a.read("e2e/testdata/linefrontend/*.go")}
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

func TestExamplesUseStableNames(t *testing.T) {
	a := newGoAPI(t, os.DirFS("../.."))
	for _, example := range a.examples() {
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

func TestOnlyNamesThatGuidesNeedAreStable(t *testing.T) {
	a := sampleAPI(t, `func Open(Hook) Result
		func Unused()
		type Hook interface{ Call() }
		type Result struct{ Shown, Hidden int }
		type Other struct{ Shown int }
		const ( First = iota; Second )`)
	a.promiseMentioned("core.Unused is not `time.Unused`. `core.Open` sets `Shown` to `core.First`. `core.Router` is marked.")
	var got []string
	for s := range a.promised {
		got = append(got, strings.TrimPrefix(s.String(), "broker/core."))
	}
	slices.Sort(got)
	if want := strings.Fields("First Hook Hook.Call Open Result Result.Shown Second"); !slices.Equal(got, want) {
		t.Errorf("stable names are %q, want %q", got, want)
	}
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
		a := sampleAPI(t, declaration)
		a.promiseMentioned("`core.Client core.Engine core.F core.T core.V`")
		if got := a.checkSignatures(); len(got) != want {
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
