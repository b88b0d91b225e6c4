package main

import (
	"cmp"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"unicode"
)

const module = "github.com/leasemq/broker"

// comments reads the comments of types from the module's source.
type comments struct {
	root     string
	packages map[string]map[string]typeComment // by import path and type name
}

type typeComment struct {
	description string
	request     bool              // has the directive openapi:request
	fields      map[string]string // descriptions by Go name
}

func newComments(root string) *comments {
	return &comments{root: root, packages: map[string]map[string]typeComment{}}
}

func (c *comments) lookUp(t reflect.Type) (typeComment, error) {
	path := t.PkgPath()
	if c.packages[path] == nil {
		types, err := readPackage(filepath.Join(c.root, strings.TrimPrefix(path, module)))
		if err != nil {
			return typeComment{}, err
		}
		c.packages[path] = types
	}
	name, _, _ := strings.Cut(t.Name(), "[") // without type arguments
	return c.packages[path][name], nil
}

func readPackage(dir string) (map[string]typeComment, error) {
	paths, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil {
		return nil, err
	}
	types := map[string]typeComment{}
	for _, path := range paths {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ParseComments)
		if err != nil {
			return nil, err
		}
		for _, decl := range file.Decls {
			group, ok := decl.(*ast.GenDecl)
			if !ok || group.Tok != token.TYPE {
				continue
			}
			for _, spec := range group.Specs {
				spec := spec.(*ast.TypeSpec)
				types[spec.Name.Name] = readType(spec, cmp.Or(spec.Doc, group.Doc, new(ast.CommentGroup)))
			}
		}
	}
	return types, nil
}

func readType(spec *ast.TypeSpec, doc *ast.CommentGroup) typeComment {
	comment := typeComment{
		description: describe(spec.Name.Name, doc),
		request:     slices.ContainsFunc(doc.List, func(c *ast.Comment) bool { return c.Text == "//openapi:request" }),
		fields:      map[string]string{},
	}
	if s, ok := spec.Type.(*ast.StructType); ok {
		for _, field := range s.Fields.List {
			for _, name := range field.Names {
				comment.fields[name.Name] = describe(name.Name, cmp.Or(field.Comment, field.Doc))
			}
		}
	}
	return comment
}

// describe converts the comment on a type or field to a description. Both "Next is the cursor." and "the cursor"
// become "The cursor."
func describe(name string, comment *ast.CommentGroup) string {
	text, _, _ := strings.Cut(comment.Text(), "\n\n")
	text = strings.Join(strings.Fields(text), " ")
	for _, verb := range []string{" is ", " holds ", " says "} {
		text = strings.TrimPrefix(text, name+verb)
	}
	if text == "" {
		return ""
	}
	sentence := []rune(strings.TrimSuffix(text, ".") + ".")
	sentence[0] = unicode.ToUpper(sentence[0])
	return string(sentence)
}
