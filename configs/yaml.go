package configs

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/goccy/go-yaml/lexer"
	"github.com/goccy/go-yaml/token"

	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/internal/textfile"
)

// invalidText stands for invalid UTF-8, which the lexer would turn into U+FFFD. YAML does not allow this character.
const invalidText = "\uffff"

// lineBreaks matches the line breaks between two lines of an unquoted value, with the white space around them.
var lineBreaks = regexp.MustCompile(`[ \t]*\n[ \t\n]*`)

// yamlSpaces replaces the white space that YAML knows with plain spaces.
var yamlSpaces = strings.NewReplacer("\t", " ", "\n", " ")

// tokenize splits YAML text with LF line ends into tokens. It repairs or refuses the values that the lexer would change,
// and refuses an invisible character in an unquoted key or value. An error starts with the line number.
func tokenize(text string) (token.Tokens, error) {
	tokens := lexer.Tokenize(strings.ToValidUTF8(text, invalidText))
	if err := checkIndentation(tokens, strings.Split(text, "\n")); err != nil {
		return nil, err
	}
	inBlock := false // the token is the text below "|" or ">"
	for _, t := range tokens {
		written := strings.Trim(t.Origin, " \t\n")
		hasTab := strings.Contains(foldLines(written), "\t")
		invisible := ""
		if t.Indicator == token.NotIndicator && !inBlock {
			invisible = printable.Invisible(yamlSpaces.Replace(written))
		}
		switch {
		case t.Type == token.CommentType:
			continue
		case strings.Contains(written, invalidText):
			return nil, fmt.Errorf("%d: %w", t.Position.Line, textfile.ErrInvalidUTF8)
		case invisible != "":
			return nil, fmt.Errorf("%d: %s outside of quotes; remove it, or write a plain space, or quote the value",
				t.Position.Line, invisible)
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

// checkIndentation refuses a tab before a key or a dash, outside of brackets. The lexer either ignores such a tab, or
// reports it in words that do not name it.
func checkIndentation(tokens token.Tokens, lines []string) error {
	brackets := 0
	checked := 0 // a line number
	for _, t := range tokens {
		switch n := t.Position.Line; t.Type {
		case token.SequenceStartType, token.MappingStartType:
			brackets++
		case token.SequenceEndType, token.MappingEndType:
			brackets--
		case token.MappingValueType, token.SequenceEntryType, token.InvalidType:
			if brackets > 0 || n <= checked || n > len(lines) {
				continue
			}
			checked = n
			if strings.HasPrefix(strings.TrimLeft(lines[n-1], " "), "\t") {
				return fmt.Errorf("%d: a tab in the indentation; indent with spaces", n)
			}
		}
	}
	return nil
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
