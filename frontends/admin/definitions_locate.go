package admin

import (
	"bytes"
	"encoding/json/jsontext"
	"regexp"
	"strconv"
	"strings"
)

// These limits keep the work for each token of a file constant. Beyond them, an error gets the line of an outer value.
const (
	maxLocatedDepth     = 8    // definitions have fewer levels
	maxLocatedKeyBytes  = 300  // of a path such as "tags.NAME"
	maxLocatedTextBytes = 2000 // of the error
)

var fieldPathPattern = regexp.MustCompile(`[\w.]+`)

// locate adds the line of the value at a JSON pointer to err. If the error mentions a field or a list entry inside that
// value, it adds the line of the most deeply nested one. It reads the file once.
func (f jsonFile) locate(pointer string, err error) error {
	message := err.Error()
	l := locator{
		decoder: jsontext.NewDecoder(bytes.NewBuffer(f)),
		message: message[:min(len(message), maxLocatedTextBytes)],
		paths:   map[string]bool{},
		depth:   -1,
	}
	dotted := strings.NewReplacer("[", ".", "]", "").Replace(l.message)
	for _, path := range fieldPathPattern.FindAllString(dotted, -1) {
		l.paths[path] = true
	}
	if l.seek(jsontext.Pointer(pointer)) {
		l.search("", 0)
	}
	return f.atOffset(l.offset, err)
}

// locator finds the part of a JSON document that an error message mentions. It stops at a syntax error.
type locator struct {
	decoder *jsontext.Decoder
	message string
	paths   map[string]bool // the words of the message, with a[1] written as a.1

	offset int64 // the best match so far
	depth  int   // of that match, below the value at which the search began
}

// seek advances to the value at pointer, and reports whether there is one.
func (l *locator) seek(pointer jsontext.Pointer) bool {
	for want := range pointer.Tokens() {
		parent, err := l.decoder.ReadToken()
		if err != nil {
			return false
		}
		kind := parent.Kind()
		for i := 0; ; i++ {
			name, ok := l.nextChild(kind, i)
			if ok && name == want {
				break
			}
			if !ok || l.decoder.SkipValue() != nil {
				return false
			}
		}
	}
	return true
}

// nextChild advances to the value of child number i of an object or array, and returns its name or index.
func (l *locator) nextChild(parent jsontext.Kind, i int) (name string, ok bool) {
	switch next := l.decoder.PeekKind(); {
	case parent == '{' && next == '"':
		token, err := l.decoder.ReadToken()
		return token.String(), err == nil
	case parent == '[' && next != ']':
		return strconv.Itoa(i), true
	}
	return "", false
}

// search reads the next value, whose dotted path is given, and reports whether it is valid JSON.
func (l *locator) search(path string, depth int) bool {
	if depth > maxLocatedDepth || len(path) > maxLocatedKeyBytes {
		return l.decoder.SkipValue() == nil
	}
	token, err := l.decoder.ReadToken()
	if err != nil {
		return false
	}
	kind := token.Kind()
	quoted := kind == '"' && path != "name" && l.quotes(token.String())
	if depth == 0 || l.paths[path] || quoted {
		l.found(depth)
	}
	if kind != '{' && kind != '[' {
		return true
	}
	for i := 0; ; i++ {
		name, ok := l.nextChild(kind, i)
		if !ok {
			_, err := l.decoder.ReadToken()
			return err == nil
		}
		child := strings.TrimPrefix(path+"."+name, ".")
		if child == "settings" { // errors name a setting without this prefix
			child = ""
		}
		if kind == '{' && child != "name" && l.quotes(name) {
			l.found(depth + 1)
		}
		if !l.search(child, depth+1) {
			return false
		}
	}
}

func (l *locator) quotes(text string) bool { return strings.Contains(l.message, strconv.Quote(text)) }

func (l *locator) found(depth int) {
	if depth > l.depth {
		l.offset = l.decoder.InputOffset()
		l.depth = depth
	}
}
