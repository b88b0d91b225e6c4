package lint

import (
	"go/ast"
	"go/token"
	"regexp"
	"strconv"
	"testing"
)

// A client chooses names, and an operator pastes suggested commands into a shell.
func TestSuggestedCommandsQuoteTheirValues(t *testing.T) {
	unquoted := regexp.MustCompile(`(^ *|\n +|')broker (--)?[a-z]+ [^'\n]*%[][\d.]*[svq]`)
	eachSource(t, func(folder string, f *ast.File) {
		ast.Inspect(f, func(n ast.Node) bool {
			text := concatenation(n)
			if unquoted.MatchString(text) {
				t.Errorf("%s: build the command in %q with printable.Command or printable.Hint", folder, text)
				return false
			}
			return true
		})
	})
}

// concatenation returns the text of a string literal or a sum of strings, with %s for each part that is not quoted for a
// shell.
func concatenation(n ast.Node) string {
	switch n := n.(type) {
	case *ast.BasicLit:
		text, _ := strconv.Unquote(n.Value)
		return text
	case *ast.BinaryExpr:
		if n.Op == token.ADD {
			return concatenation(n.X) + concatenation(n.Y)
		}
	case *ast.CallExpr:
		if f, ok := n.Fun.(*ast.SelectorExpr); ok && f.Sel.Name == "ShellWord" {
			return "WORD"
		}
	}
	return "%s"
}
