package configs

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/goccy/go-yaml/lexer"
	"github.com/goccy/go-yaml/token"

	"github.com/leasemq/broker/internal/textfile"
)

// invalidText stands for invalid UTF-8, which the lexer would turn into U+FFFD. YAML does not allow this character.
const invalidText = "\uffff"

// lineBreaks matches the line breaks between two lines of an unquoted value, with the white space around them.
var lineBreaks = regexp.MustCompile(`[ \t]*\n[ \t\n]*`)

// tokenize splits YAML text with LF line ends into tokens. It repairs or refuses the values that the lexer would change.
// An error starts with the line number.
func tokenize(text string) (token.Tokens, error) {
	tokens := lexer.Tokenize(strings.ToValidUTF8(text, invalidText))
	inBlock := false // the token is the text below "|" or ">"
	for _, t := range tokens {
		written := strings.Trim(t.Origin, " \t\n")
		hasTab := strings.Contains(foldLines(written), "\t")
		switch {
		case t.Type == token.CommentType:
			continue
		case strings.Contains(written, invalidText):
			return nil, fmt.Errorf("%d: %w", t.Position.Line, textfile.ErrInvalidUTF8)
		case !hasTab || inBlock:
		case t.Type == token.DoubleQuoteType: // for each tab, the lexer skips a character after the value
			return nil, fmt.Errorf(`%d: a tab in double quotes; write \t instead`, t.Position.Line)
		case t.Indicator == token.NotIndicator && t.Type != token.InvalidType: // the lexer drops the tabs
			t.Type = token.StringType
			t.Value = foldLines(written)
		}
		inBlock = t.Type == token.LiteralType || t.Type == token.FoldedType
	}
	return tokens, nil
}

// foldLines joins the lines of an unquoted value with spaces. An empty line stands for a line break.
func foldLines(text string) string {
	return lineBreaks.ReplaceAllStringFunc(text, func(breaks string) string {
		if empty := strings.Count(breaks, "\n") - 1; empty > 0 {
			return strings.Repeat("\n", empty)
		}
		return " "
	})
}
