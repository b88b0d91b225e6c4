package selector

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// whitespace lists the characters that may separate tokens.
const whitespace = " \t\n\f\r"

// tokenKind classifies a token. Individual symbols and keywords are identified by token.text.
type tokenKind uint8

const (
	tokenEnd tokenKind = iota
	tokenSymbol
	tokenKeyword // a reserved word, converted to uppercase
	tokenName
	tokenString
	tokenNumber
)

type token struct {
	kind  tokenKind
	at    int    // byte offset in the selector
	text  string // the symbol, keyword, identifier or unquoted string
	value Value  // set for tokenNumber
	// minInt is set if the number is 1<<63. That number fits in an int64 only when negated, so it is valid only after a
	// minus sign.
	minInt bool
}

// lexer splits a selector into tokens.
type lexer struct {
	text    string
	at      int
	hyphens bool // identifiers may contain hyphens
}

// syntaxError returns an ErrSyntax for the given byte offset.
func syntaxError(at int, format string, args ...any) error {
	return fmt.Errorf("%w: position %d: %s", ErrSyntax, at+1, fmt.Sprintf(format, args...))
}

// reserved reports whether an uppercase word is a keyword.
func reserved(word string) bool {
	switch word {
	case "AND", "BETWEEN", "ESCAPE", "FALSE", "IN", "IS", "LIKE", "NOT", "NULL", "OR", "TRUE":
		return true
	}
	return false
}

// next returns the next token.
func (l *lexer) next() (token, error) {
	rest := strings.TrimLeft(l.text[l.at:], whitespace)
	l.at = len(l.text) - len(rest)
	t := token{at: l.at}
	if rest == "" {
		return t, nil
	}
	r, size := utf8.DecodeRuneInString(rest)
	switch {
	case r == utf8.RuneError && size == 1:
		return t, syntaxError(l.at, "invalid UTF-8")
	case r == '\'':
		return l.quoted(t, tokenString, '\'')
	case r == '"':
		return l.quoted(t, tokenName, '"')
	case r >= '0' && r <= '9', r == '.' && len(rest) > 1 && rest[1] >= '0' && rest[1] <= '9':
		return l.number(t)
	case startsName(r):
		return l.word(t), nil
	}
	for _, sign := range [...]string{"<>", "<=", ">=", "<", ">", "=", "(", ")", ",", "+", "-", "*", "/", "%"} {
		if strings.HasPrefix(rest, sign) {
			t.kind = tokenSymbol
			t.text = sign
			l.at += len(sign)
			return t, nil
		}
	}
	return t, syntaxError(l.at, "unexpected %q", r)
}

func startsName(r rune) bool { return r == '_' || r == '$' || unicode.IsLetter(r) }

func (l *lexer) inName(r rune) bool {
	return startsName(r) || unicode.IsDigit(r) || (l.hyphens && r == '-')
}

// word reads a name or a reserved word.
func (l *lexer) word(t token) token {
	rest := l.text[l.at:]
	end := strings.IndexFunc(rest, func(r rune) bool { return !l.inName(r) })
	if end < 0 {
		end = len(rest)
	}
	t.kind = tokenName
	t.text = rest[:end]
	l.at += end
	if upper := strings.ToUpper(t.text); reserved(upper) {
		t.kind = tokenKeyword
		t.text = upper
	}
	return t
}

// quoted reads a quoted string or identifier. Two quotes in a row stand for one quote character.
func (l *lexer) quoted(t token, k tokenKind, quote byte) (token, error) {
	var b strings.Builder
	i := l.at + 1
	for {
		n := strings.IndexByte(l.text[i:], quote)
		if n < 0 {
			return t, syntaxError(l.at, "unterminated quote")
		}
		b.WriteString(l.text[i : i+n])
		i += n + 1
		if i == len(l.text) || l.text[i] != quote {
			break
		}
		b.WriteByte(quote)
		i++
	}
	t.kind = k
	t.text = b.String()
	switch {
	case !utf8.ValidString(t.text):
		return t, syntaxError(l.at, "invalid UTF-8")
	case k == tokenName && t.text == "":
		return t, syntaxError(l.at, "empty identifier")
	}
	l.at = i
	return t, nil
}

// number reads a numeric literal in Java syntax.
func (l *lexer) number(t token) (token, error) {
	s := l.text[l.at:]
	t.kind = tokenNumber
	end, whole := numberEnd(s)
	body := s[:end]
	if end < len(s) {
		switch c := s[end] | 0x20; {
		case c == 'l' && whole:
			end++
		case (c == 'f' || c == 'd') && !isHex(body):
			end = end + 1
			whole = false
		}
	}
	if r, _ := utf8.DecodeRuneInString(s[end:]); end < len(s) && (startsName(r) || unicode.IsDigit(r) || r == '.') {
		return t, syntaxError(t.at, "%q is not allowed after a number", r)
	}
	l.at += end
	if !whole {
		f, err := strconv.ParseFloat(body, 64)
		if err != nil {
			return t, syntaxError(t.at, "%s is not a valid number", body)
		}
		t.value = Float(f)
		return t, nil
	}
	base := 10
	switch {
	case isHex(body):
		base = 16
		body = body[2:]
	case len(body) > 1 && body[0] == '0':
		base = 8
		body = body[1:]
	}
	n, err := strconv.ParseUint(body, base, 64)
	t.minInt = n == 1<<63 && base == 10
	overflows := n > math.MaxInt64 && !t.minInt
	if err != nil || overflows {
		return t, syntaxError(t.at, "%s is not a 64-bit integer", s[:end])
	}
	t.value = Int(int64(n))
	return t, nil
}

func isHex(s string) bool { return len(s) > 1 && s[0] == '0' && s[1]|0x20 == 'x' }

// numberEnd returns the length of the number at the start of s and whether it is an integer.
func numberEnd(s string) (end int, whole bool) {
	const decimal = "0123456789"
	skip := func(from int, digits string) int { return len(s) - len(strings.TrimLeft(s[from:], digits)) }
	if isHex(s) {
		return skip(len("0x"), decimal+"abcdefABCDEF"), true
	}

	end = skip(0, decimal)
	whole = true
	if end < len(s) && s[end] == '.' {
		end = skip(end+1, decimal)
		whole = false
	}

	// An exponent is part of the number only if it has digits.
	if end < len(s) && (s[end] == 'e' || s[end] == 'E') {
		i := end + 1
		if i < len(s) && (s[i] == '+' || s[i] == '-') {
			i++
		}
		if to := skip(i, decimal); to > i {
			end = to
			whole = false
		}
	}
	return end, whole
}
