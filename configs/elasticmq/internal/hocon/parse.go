package hocon

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/leasemq/broker/internal/textfile"
)

// Input limits.
const (
	MaxTextBytes = 1 << 20 // total size of the input and its includes
	// maxDepth limits both the levels of nesting and the number of parts in a key such as a.b.c.
	maxDepth    = 64
	maxIncludes = 32 // number of included files
)

// Include is an include statement.
type Include struct {
	// Kind is "file", "classpath" or "url", as in include file("a.conf"). It is empty for a plain include "a.conf".
	Kind     string
	Path     string
	Required bool
	Pos      Pos
}

// Options configures [Parse].
type Options struct {
	// Name identifies the input in errors.
	Name string
	// Include loads the file that an include statement names. It returns the file's contents, and the name that
	// identifies the file in errors. To skip the statement, it returns nil contents. If Include itself is nil, every
	// include statement is an error.
	Include func(Include) (text []byte, name string, err error)
	// Env looks up an environment variable. It is called when the input uses ${NAME} without defining NAME.
	Env func(name string) (string, bool)
}

// Parse parses text, resolves its substitutions and returns the root object. Errors have type *Error.
func Parse(text []byte, o Options) (*Value, error) {
	s := &session{options: o}
	root, err := s.read(text, o.Name, nil, 0)
	if err != nil {
		return nil, err
	}
	r := &resolver{root: root, env: o.Env, active: map[*field]int{}, done: map[*field]*Value{}, budget: maxResolve}
	return r.object(root, Pos{File: o.Name, Line: 1, Column: 1})
}

// session holds the state of one Parse call. It counts bytes and include statements across all files, to enforce the
// limits on them.
type session struct {
	options  Options
	bytes    int
	includes int
}

// read parses one file. For an included file, base is the key path at which the include statement appears. For example,
// a.b { include "x.conf" } gives the base [a b].
func (s *session) read(text []byte, name string, base []string, depth int) (*object, error) {
	p := &parser{
		session: s,
		text:    string(text),
		file:    name,
		line:    1,
		base:    base,
		depth:   depth,
	}
	s.bytes += len(text)
	if s.bytes > MaxTextBytes {
		return nil, p.fail(p.here(), "the input and its includes total more than %d bytes", MaxTextBytes)
	}
	p.skip(true)
	var root *object
	var err error
	switch {
	case p.peek() == '[':
		return nil, p.fail(p.here(), "the root must be an object, not a list")
	case p.peek() == '{':
		p.next()
		root, err = p.fields('}', base)
	default:
		root, err = p.fields(0, base)
	}
	if err != nil {
		return nil, err
	}
	p.skip(true)
	if p.at < len(p.text) {
		return nil, p.unexpected("end of input")
	}
	return root, nil
}

type parser struct {
	session *session
	text    string
	file    string
	base    []string
	depth   int

	at     int
	line   int
	lineAt int // offset of the start of the current line
}

func (p *parser) here() Pos { return Pos{File: p.file, Line: p.line, Column: p.at - p.lineAt + 1} }

func (p *parser) fail(at Pos, format string, args ...any) error {
	return &Error{Pos: at, Message: fmt.Sprintf(format, args...)}
}

// unexpected returns an error for the character at the current position.
func (p *parser) unexpected(wanted string) error {
	if p.at >= len(p.text) {
		return p.fail(p.here(), "end of input where %s was expected", wanted)
	}
	r, _ := utf8.DecodeRuneInString(p.text[p.at:])
	return p.fail(p.here(), "%q where %s was expected", r, wanted)
}

// peek returns the current byte, or 0 at the end of the input.
func (p *parser) peek() byte {
	if p.at < len(p.text) {
		return p.text[p.at]
	}
	return 0
}

func (p *parser) starts(s string) bool { return strings.HasPrefix(p.text[p.at:], s) }

func (p *parser) next() {
	if p.text[p.at] == '\n' {
		p.line++
		p.lineAt = p.at + 1
	}
	p.at++
}

func (p *parser) advance(n int) {
	for range n {
		p.next()
	}
}

// skip consumes white space and comments. If lines is true, it also consumes newlines. It reports whether it consumed a
// newline.
func (p *parser) skip(lines bool) (newline bool) {
	for p.at < len(p.text) {
		switch {
		case p.peek() == '\n':
			if !lines {
				return false
			}
			newline = true
			p.next()
		case p.peek() == '#' || p.starts("//"):
			for p.at < len(p.text) && p.peek() != '\n' {
				p.at++
			}
		default:
			n := spaceAt(p.text[p.at:])
			if n == 0 {
				return newline
			}
			p.at += n
		}
	}
	return newline
}

// spaceAt returns the byte length of the white space character at the start of s, or 0 if there is none. A
// newline does not count as white space.
func spaceAt(s string) int {
	r, n := utf8.DecodeRuneInString(s)
	if strings.ContainsRune(" \t\r\f\v\u00a0\ufeff\u2028\u3000", r) {
		return n
	}
	return 0
}

// fields parses the fields of an object.
//   - end is the closing byte, such as '}', which is also consumed. If it is 0, parsing runs to the end of the input.
//   - path is the object's key path, or nil if the object is inside a list.
func (p *parser) fields(end byte, path []string) (*object, error) {
	p.depth++
	if p.depth > maxDepth {
		return nil, p.fail(p.here(), "nested more than %d levels deep", maxDepth)
	}
	defer func() { p.depth-- }()
	start := p.here()
	o := newObject()
	for {
		p.skip(true)
		switch {
		case p.at >= len(p.text):
			if end != 0 {
				return nil, p.fail(start, "unterminated object")
			}
			return o, nil
		case p.peek() == end:
			p.next()
			return o, nil
		}
		var err error
		if p.atInclude() {
			err = p.includeInto(o, path)
		} else {
			err = p.field(o, path)
		}
		if err != nil {
			return nil, err
		}
		newline := p.skip(true)
		if p.peek() == ',' {
			p.next()
		} else if !newline && p.at < len(p.text) && p.peek() != end {
			return nil, p.unexpected("a comma or the end of the line")
		}
	}
}

// field parses one key and its value into o.
func (p *parser) field(o *object, path []string) error {
	key, err := p.path(":=+{")
	if err != nil {
		return err
	}
	whole := slices.Concat(path, key)
	p.skip(false)
	adds := p.starts("+=")
	switch {
	case adds:
		p.advance(2)
	case p.peek() == ':' || p.peek() == '=':
		p.next()
	case p.peek() == '{':
	default:
		return p.unexpected("= or { after a key")
	}
	p.skip(true)
	n, err := p.value(whole)
	if err != nil {
		return err
	}
	if adds {
		n = &node{kind: nodeAppend, pos: n.pos, parts: []*node{n}, unresolved: true}
	}
	o.put(key[0], wrap(key[1:], n))
	return nil
}

// path parses a dotted key path. It stops at the end of the line or at any of the given terminator bytes.
func (p *parser) path(end string) ([]string, error) {
	var names []string
	var name strings.Builder
	var space string // white space just read; kept only if it turns out to be inside a name
	named := false   // the current name has begun, although it may be the empty string ""
	add := func(s string) {
		if named {
			name.WriteString(space)
		}
		name.WriteString(s)
		space = ""
		named = true
	}

	for p.at < len(p.text) {
		switch c := p.peek(); {
		case c == '"':
			s, err := p.quoted()
			if err != nil {
				return nil, err
			}
			add(s)
		case c == '.' || strings.IndexByte(end+"\n#", c) >= 0 || p.starts("//"):
			if !named {
				return nil, p.unexpected("a key")
			}
			if !utf8.ValidString(name.String()) {
				return nil, p.fail(p.here(), "%v", textfile.ErrInvalidUTF8)
			}
			names = append(names, name.String())
			if len(names) > maxDepth {
				return nil, p.fail(p.here(), "key path has more than %d segments", maxDepth)
			}
			if c != '.' {
				return names, nil
			}
			name.Reset()
			space = ""
			named = false
			p.next()
		case isReserved(c):
			return nil, p.unexpected("a key")
		default:
			if n := spaceAt(p.text[p.at:]); n > 0 {
				space += p.text[p.at : p.at+n]
				p.at += n
				continue
			}
			_, n := utf8.DecodeRuneInString(p.text[p.at:])
			add(p.text[p.at : p.at+n])
			p.at += n
		}
	}
	return nil, p.unexpected("a value after the key")
}

// isReserved reports whether c must be quoted.
func isReserved(c byte) bool { return strings.IndexByte("$\"{}[]:=,+#`^?!@*&\\", c) >= 0 }

// value parses one value. Adjacent parts on the same line are joined, as in ${dir}"/data".
func (p *parser) value(path []string) (*node, error) {
	start := p.here()
	var parts []*node
	for {
		spaceStart := p.at
		spaceHere := p.here()
		for n := spaceAt(p.text[p.at:]); n > 0; n = spaceAt(p.text[p.at:]) {
			p.at += n
		}
		space := p.text[spaceStart:p.at]
		if p.at >= len(p.text) || strings.IndexByte("\n,}]#", p.peek()) >= 0 || p.starts("//") {
			break
		}
		if len(parts) > 0 && space != "" {
			parts = append(parts, &node{kind: nodeSpace, pos: spaceHere, text: space})
		}
		n, err := p.part(path)
		if err != nil {
			return nil, err
		}
		if !utf8.ValidString(n.text) {
			return nil, p.fail(n.pos, "%v", textfile.ErrInvalidUTF8)
		}
		parts = append(parts, n)
	}
	switch len(parts) {
	case 0:
		return nil, p.unexpected("a value")
	case 1:
		return parts[0], nil
	}
	unresolved := slices.ContainsFunc(parts, func(n *node) bool { return n.unresolved })
	return &node{kind: nodeConcat, pos: start, parts: parts, unresolved: unresolved}, nil
}

// part parses one piece of a value, such as a string, object, list or substitution. For example, the value
// ${dir}"/data" has two pieces.
func (p *parser) part(path []string) (*node, error) {
	at := p.here()
	switch c := p.peek(); {
	case c == '{':
		p.next()
		o, err := p.fields('}', path)
		return &node{kind: nodeObject, pos: at, object: o, unresolved: err == nil && o.unresolved()}, err
	case c == '[':
		return p.array()
	case c == '"':
		s, err := p.quoted()
		return &node{kind: nodeText, pos: at, text: s}, err
	case p.starts("${"):
		return p.substitution()
	case isReserved(c):
		return nil, p.fail(at, "%q must be in quotes", c)
	}
	start := p.at
	for p.at < len(p.text) {
		c := p.peek()
		if isReserved(c) || c == '\n' || p.starts("//") || spaceAt(p.text[p.at:]) > 0 {
			break
		}
		p.at++
	}
	if p.text[start:p.at] == "null" {
		return &node{kind: nodeNull, pos: at, text: "null"}, nil
	}
	return &node{kind: nodeText, pos: at, text: p.text[start:p.at]}, nil
}

func (o *object) unresolved() bool {
	for _, f := range o.fields {
		for _, n := range f.history {
			if n.unresolved {
				return true
			}
		}
	}
	return false
}

// array reads a list; its items are separated by commas or line ends.
func (p *parser) array() (*node, error) {
	list := &node{kind: nodeArray, pos: p.here()}
	p.depth++
	if p.depth > maxDepth {
		return nil, p.fail(list.pos, "nested more than %d levels deep", maxDepth)
	}
	defer func() { p.depth-- }()
	p.next()
	for {
		p.skip(true)
		switch p.peek() {
		case 0:
			return nil, p.fail(list.pos, "unterminated list")
		case ']':
			p.next()
			return list, nil
		}
		n, err := p.value(nil)
		if err != nil {
			return nil, err
		}
		list.parts = append(list.parts, n)
		list.unresolved = list.unresolved || n.unresolved
		newline := p.skip(true)
		if p.peek() == ',' {
			p.next()
		} else if !newline && p.at < len(p.text) && p.peek() != ']' {
			return nil, p.unexpected("a comma or the end of the line")
		}
	}
}

// substitution reads ${path} or ${?path}.
func (p *parser) substitution() (*node, error) {
	n := &node{kind: nodeSubst, pos: p.here(), unresolved: true, base: p.base}
	p.advance(2)
	if p.peek() == '?' {
		n.optional = true
		p.next()
	}
	var err error
	if n.path, err = p.path("}"); err != nil {
		return nil, err
	}
	if p.peek() != '}' {
		return nil, p.unexpected("}")
	}
	p.next()
	return n, nil
}

// quoted parses a string in double quotes ("a") or triple quotes ("""a""").
func (p *parser) quoted() (string, error) {
	start := p.here()
	if p.starts(`"""`) {
		p.advance(3)
		end := strings.Index(p.text[p.at:], `"""`)
		if end < 0 {
			return "", p.fail(start, "unterminated string")
		}
		for p.at+end+3 < len(p.text) && p.text[p.at+end+3] == '"' {
			end++ // only the last three quotes close the string; earlier ones are part of it
		}
		s := p.text[p.at : p.at+end]
		p.advance(end + 3)
		return s, nil
	}
	p.next()
	var b strings.Builder
	for p.at < len(p.text) && p.peek() != '\n' {
		switch c := p.peek(); c {
		case '"':
			p.next()
			return b.String(), nil
		case '\\':
			if err := p.escape(&b); err != nil {
				return "", err
			}
		default:
			b.WriteByte(c)
			p.at++
		}
	}
	return "", p.fail(start, "unterminated string")
}

// escape parses a JSON escape sequence.
func (p *parser) escape(b *strings.Builder) error {
	at := p.here()
	rest := p.text[p.at+1:]
	if rest == "" {
		return p.fail(at, "unterminated string")
	}
	if i := strings.IndexByte(`"\/bfnrt`, rest[0]); i >= 0 {
		b.WriteByte("\"\\/\b\f\n\r\t"[i])
		p.at += 2
		return nil
	}
	if r, ok := codeUnit(rest); ok {
		p.at += 6
		if utf16.IsSurrogate(r) {
			low := rune(0)
			ok := false
			if p.peek() == '\\' {
				low, ok = codeUnit(p.text[p.at+1:])
			}
			if r = utf16.DecodeRune(r, low); !ok || r == utf8.RuneError {
				return p.fail(at, "unpaired UTF-16 surrogate")
			}
			p.at += 6
		}
		b.WriteRune(r)
		return nil
	}
	return p.fail(at, "invalid escape sequence")
}

// codeUnit parses the "uXXXX" part of a Unicode escape and returns the UTF-16 code unit.
func codeUnit(s string) (rune, bool) {
	if len(s) < 5 || s[0] != 'u' {
		return 0, false
	}
	n, err := strconv.ParseUint(s[1:5], 16, 16)
	return rune(n), err == nil
}
