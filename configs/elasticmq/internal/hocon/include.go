package hocon

import "strings"

// atInclude reports whether the next token starts an include statement rather than a key named "include".
func (p *parser) atInclude() bool {
	const word = "include"
	if !p.starts(word) || spaceAt(p.text[p.at+len(word):]) == 0 {
		return false
	}
	rest := strings.TrimLeft(p.text[p.at+len(word):], " \t")
	for _, start := range []string{`"`, "file(", "classpath(", "url(", "required("} {
		if strings.HasPrefix(rest, start) {
			return true
		}
	}
	return false
}

// includeInto parses an include statement and merges the included file into o.
func (p *parser) includeInto(o *object, path []string) error {
	inc := Include{Pos: p.here()}
	p.advance(len("include"))

	// The name may be wrapped in one kind, and that in required, as in required(file("name")).
	openParens := 0
	for {
		p.skip(false)
		word := ""
		for _, w := range []string{"required(", "file(", "classpath(", "url("} {
			if p.starts(w) {
				word = w
			}
		}
		if word == "" {
			break
		}
		p.advance(len(word))
		openParens++
		required := word == "required("
		switch {
		case inc.Kind != "", required && inc.Required:
			return p.fail(inc.Pos, "malformed include statement")
		case required:
			inc.Required = true
		default:
			inc.Kind = strings.TrimSuffix(word, "(")
		}
	}

	if p.peek() != '"' {
		return p.unexpected("a quoted name")
	}
	var err error
	if inc.Path, err = p.quoted(); err != nil {
		return err
	}
	for range openParens {
		p.skip(false)
		if p.peek() != ')' {
			return p.unexpected(")")
		}
		p.next()
	}
	return p.session.include(inc, o, path, p.depth)
}

// include parses the file that inc names and merges it into o.
func (s *session) include(inc Include, o *object, path []string, depth int) error {
	fail := func(message string) error { return &Error{Pos: inc.Pos, Message: message} }
	if s.options.Include == nil {
		return fail("include is not supported here")
	}
	s.includes++
	if s.includes > maxIncludes {
		return fail("too many includes, or an include cycle")
	}
	text, name, err := s.options.Include(inc)
	if err != nil {
		return fail("include " + inc.Path + ": " + err.Error())
	}
	if text == nil {
		return nil
	}
	included, err := s.read(text, name, path, depth)
	if err != nil {
		return err
	}
	o.merge(included)
	return nil
}
