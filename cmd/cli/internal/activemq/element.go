package activemq

import (
	"bytes"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
	"github.com/leasemq/broker/internal/textfile"
)

const maxDepth = 64

// element is an XML element, or the options of a URI. A nil element has no attributes and no children.
type element struct {
	position
	name       string
	text       string
	attributes []*attribute
	children   []*element
	used       bool
	// guarded makes an unknown attribute or descendant an error, because it might restrict access.
	guarded bool
	// optional lets an attribute keep its default if its placeholders cannot be replaced.
	optional bool
}

type attribute struct {
	position
	name, value string
	used        bool
}

var (
	latin1Declaration = regexp.MustCompile(`(?i)^<\?xml[^>]*encoding=.(iso-8859-1|latin1)\b`)
	attributeSyntax   = regexp.MustCompile(`[^\s=]+\s*=\s*("[^"]*"|'[^']*')`)
)

// parse returns the root element. It expands no entities other than XML's five, and ignores namespaces.
func (d *document) parse(file string, data []byte) (*element, error) {
	decode := textfile.NewReader
	if latin1Declaration.Match(data) {
		decode = textfile.NewLatin1Reader
	}
	data, err := io.ReadAll(decode(bytes.NewReader(data)))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	data = textfile.NormalizeLines(data)
	decoder := xml.NewDecoder(bytes.NewReader(data))
	// Other encodings work as far as they agree with UTF-8. The decoder refuses invalid bytes outside comments.
	decoder.CharsetReader = func(_ string, r io.Reader) (io.Reader, error) { return r, nil }
	top := new(element)
	open := []*element{top}
	for {
		line, _ := decoder.InputPos()
		start := decoder.InputOffset()
		parent := open[len(open)-1]
		token, err := decoder.Token()
		if errors.Is(err, io.EOF) {
			if len(top.children) == 1 && top.text == "" {
				return top.children[0], nil
			}
			err = errors.New("expected exactly one root element")
		}
		switch t := token.(type) {
		case xml.StartElement:
			e := &element{position: position{d, file, line}, name: t.Name.Local}
			tag := data[start:decoder.InputOffset()]
			err = e.addAttributes(t.Attr, tag, attributeSyntax.FindAllIndex(tag, -1))
			parent.children = append(parent.children, e)
			open = append(open, e)
			if len(open) > maxDepth {
				err = errors.New("elements are nested too deeply")
			}
		case xml.EndElement:
			open = open[:len(open)-1]
		case xml.CharData:
			parent.text += strings.TrimSpace(string(t))
		case xml.Directive:
			if bytes.Contains(t, []byte("[")) { // it could define entities or default attributes
				err = errors.New("declarations in a DOCTYPE are not supported")
			}
		}
		if syntax, ok := errors.AsType[*xml.SyntaxError](err); ok {
			message, _, _ := strings.Cut(syntax.Msg, " &") // the rest could be part of a password
			line = syntax.Line
			err = errors.New(message)
		}
		if err != nil {
			return nil, fmt.Errorf("%s:%d: malformed XML: %w", file, line, err)
		}
	}
}

// addAttributes adds the attributes of a start tag, given their offsets in the tag's text.
func (e *element) addAttributes(list []xml.Attr, tag []byte, offsets [][]int) error {
	for i, a := range list {
		name := a.Name.Local
		if a.Name.Space == "xmlns" || name == "xmlns" || name == "schemaLocation" {
			continue
		}
		if e.has(name) {
			return fmt.Errorf("the attribute %s is repeated", name)
		}
		at := e.position
		if i < len(offsets) {
			at.line += bytes.Count(tag[:offsets[i][0]], []byte("\n"))
		}
		e.attributes = append(e.attributes, &attribute{position: at, name: name, value: a.Value, used: name == "id"})
	}
	return nil
}

// all returns the children that have one of the names, and marks them as used.
func (e *element) all(names ...string) (found []*element) {
	if e == nil {
		return nil
	}
	for _, c := range e.children {
		if slices.Contains(names, c.name) {
			c.used = true
			found = append(found, c)
		}
	}
	return found
}

// child follows a path of names and marks it as used. At each step, it takes the first child with the name, or else the bean
// that an attribute with that name refers to.
func (e *element) child(path ...string) *element {
	if e == nil || len(path) == 0 {
		return e
	}
	for _, c := range e.children {
		if c.name == path[0] {
			c.used = true
			return c.child(path[1:]...)
		}
	}
	bean := e.doc.beans[strings.TrimPrefix(e.raw(path[0]), "#")]
	if bean != nil && len(path) > 1 && bean.name == path[1] {
		e.attribute(path[0]).used = true
		bean.used = true
		return bean.child(path[2:]...)
	}
	return nil
}

// walk visits e and its descendants.
func (e *element) walk(visit func(*element)) {
	visit(e)
	for _, c := range e.children {
		c.walk(visit)
	}
}

// skip marks e and everything in it as used.
func (e *element) skip() {
	e.walk(func(c *element) {
		c.used = true
		for _, a := range c.attributes {
			a.used = true
		}
	})
}

func (e *element) attribute(name string) *attribute {
	if e != nil {
		for _, a := range e.attributes {
			if a.name == name {
				return a
			}
		}
	}
	return nil
}

func (e *element) has(name string) bool { return e.attribute(name) != nil }

// raw returns an attribute without expanding it or marking it as used.
func (e *element) raw(name string) string {
	if a := e.attribute(name); a != nil {
		return a.value
	}
	return ""
}

// get returns an attribute with its placeholders replaced, or the fallback if that is missing or fails.
func (e *element) get(name, fallback string) string {
	a := e.attribute(name)
	if a == nil {
		return fallback
	}
	a.used = true
	value, err := e.doc.properties.expand(a.value)
	switch {
	case err == nil:
		return value
	case e.optional:
		a.note(notes.NotSupported, "%s of %s: it is LEFT OUT: %v", name, e.name, err)
	default:
		a.fail("%s of %s: %v", name, e.name, err)
	}
	return fallback
}

func (e *element) flag(name string, fallback bool) bool {
	switch strings.ToLower(strings.TrimSpace(e.get(name, strconv.FormatBool(fallback)))) {
	case "true", "yes", "on", "1":
		return true
	case "false", "no", "off", "0":
		return false
	}
	e.attribute(name).fail("%s of %s must be true or false", name, e.name)
	return fallback
}

func (e *element) integer(name string, fallback int64) int64 {
	n, err := strconv.ParseInt(strings.TrimSpace(e.get(name, strconv.FormatInt(fallback, 10))), 10, 64)
	if err != nil {
		e.attribute(name).fail("%s of %s must be an integer", name, e.name)
		return fallback
	}
	return n
}

// bounded returns an integer attribute. It lowers a value above the limit, and reports that.
func (e *element) bounded(name string, fallback, limit int64) int64 {
	n := e.integer(name, fallback)
	if n > limit {
		e.attribute(name).note(notes.Changed, "%s of %s: lowered from %d to the maximum, %d", name, e.name, n, limit)
	}
	return min(n, limit)
}

var optionPrefix = regexp.MustCompile(`(?i)^(transport|wireformat)\.`)

// options adds a child whose attributes are the options in the query of the attribute uri, so that the unused ones are
// reported too. The names lose the prefixes "transport." and "wireFormat.".
func (e *element) options(uri, query string) *element {
	o := &element{position: e.attribute(uri).position, name: "the URI of " + e.name, used: true}
	for option := range strings.SplitSeq(query, "&") {
		if decoded, err := url.QueryUnescape(option); err == nil {
			option = decoded
		}
		if name, value, _ := strings.Cut(strings.TrimSpace(option), "="); name != "" {
			o.attributes = append(o.attributes, &attribute{
				position: o.position,
				name:     optionPrefix.ReplaceAllString(name, ""),
				value:    value,
			})
		}
	}
	e.children = append(e.children, o)
	return o
}

// flattenProperties replaces the simple <property> children of a Spring bean with attributes.
func (e *element) flattenProperties() {
	e.children = slices.DeleteFunc(e.children, func(p *element) bool {
		value := p.raw("value")
		simple := p.has("value")
		if len(p.children) == 1 && p.children[0].name == "value" {
			value = p.children[0].text
			simple = true
		}
		if p.name != "property" || !simple {
			return false
		}
		e.attributes = append(e.attributes, &attribute{position: p.position, name: p.raw("name"), value: value})
		return true
	})
}

// ignore marks an attribute as used without evaluating it.
func (e *element) ignore(name string) {
	if a := e.attribute(name); a != nil {
		a.used = true
	}
}
