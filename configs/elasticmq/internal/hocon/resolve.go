package hocon

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Limits on the expansion of substitutions.
const (
	// maxResolve limits the size of a document after its substitutions are expanded. The size is the number of syntax
	// nodes plus the number of text bytes. A value that is substituted several times counts each time.
	maxResolve      = 4 << 20
	maxResolveDepth = 2000 // nesting depth of substitutions
)

// resolver converts the syntax tree to Values and replaces each ${...} reference with the value that it refers to.
type resolver struct {
	root *object
	env  func(string) (string, bool)
	// active holds the fields that are being resolved right now. It maps each one to the assignment that is being
	// evaluated, as an index into field.history.
	active map[*field]int
	done   map[*field]*Value
	budget int
	depth  int
}

func (r *resolver) spend(n int, at Pos) error {
	r.budget -= n
	if r.budget < 0 {
		return &Error{Pos: at, Message: "substitutions exceed the size limit"}
	}
	return nil
}

// object resolves the fields of o.
func (r *resolver) object(o *object, at Pos) (*Value, error) {
	v := &Value{kind: Object, pos: at, fields: make(map[string]*Value, len(o.keys)), size: 1}
	for _, key := range o.keys {
		if err := r.spend(1+len(key), at); err != nil {
			return nil, err
		}
		child, err := r.field(o.fields[key])
		if err != nil {
			return nil, err
		}
		if child != nil {
			v.set(key, child)
		}
	}
	return v, nil
}

func (v *Value) set(key string, child *Value) {
	if old := v.fields[key]; old != nil {
		v.size -= old.size
	} else {
		v.keys = append(v.keys, key)
	}
	v.fields[key] = child
	v.size += child.size
}

// field resolves f. If f refers to itself, as in a = ${a}, the reference yields f's previous value. The result is nil
// if f has no value, as in a = ${?undefined}.
func (r *resolver) field(f *field) (*Value, error) {
	if at, ok := r.active[f]; ok {
		return r.valueAt(f, at-1)
	}
	if v, ok := r.done[f]; ok {
		return v, nil
	}
	v, err := r.valueAt(f, len(f.history)-1)
	if err == nil {
		r.done[f] = v
	}
	return v, err
}

// valueAt returns the value that f has after the assignment f.history[i]. It returns nil if i is negative.
func (r *resolver) valueAt(f *field, i int) (*Value, error) {
	if i < 0 {
		return nil, nil
	}
	n := f.history[i]
	r.depth++
	if r.depth > maxResolveDepth {
		return nil, &Error{Pos: n.pos, Message: "substitutions are nested too deeply"}
	}
	outer, nested := r.active[f]
	r.active[f] = i
	defer func() {
		r.depth--
		delete(r.active, f)
		if nested {
			r.active[f] = outer
		}
	}()
	if n.kind == nodeAppend {
		before, err := r.valueAt(f, i-1)
		if err != nil {
			return nil, err
		}
		return r.add(before, n)
	}
	v, err := r.node(n)
	hidesEarlier := v != nil && v.kind != Object
	if err != nil || i == 0 || hidesEarlier {
		return v, err
	}
	before, err := r.valueAt(f, i-1)
	if err != nil || v == nil || before.Kind() != Object {
		if v == nil {
			v = before
		}
		return v, err
	}
	return r.merge(before, v)
}

// add implements the += operator. It returns a new list: the key's previous value (before), followed by the value on
// the right side of the operator node n.
func (r *resolver) add(before *Value, n *node) (*Value, error) {
	item, err := r.node(n.parts[0])
	if err != nil {
		return nil, err
	}
	list := &Value{kind: Array, pos: n.pos, size: 1}
	switch before.Kind() {
	case Array:
		list.items = slices.Clone(before.items)
		list.size = before.size
	case Null:
	default:
		return nil, &Error{Pos: n.pos, Message: "+= requires a list, but the key holds " + before.kind.String()}
	}
	if item != nil {
		list.items = append(list.items, item)
		list.size = list.size + item.size
	}
	return list, r.spend(list.size, n.pos)
}

// merge returns a new object with the fields of both arguments. The second argument takes precedence.
func (r *resolver) merge(below, above *Value) (*Value, error) {
	if err := r.spend(1+len(below.keys)+len(above.keys), above.pos); err != nil {
		return nil, err
	}
	v := &Value{
		kind:   Object,
		pos:    above.pos,
		keys:   slices.Clone(below.keys),
		fields: maps.Clone(below.fields),
		size:   below.size,
	}
	for _, key := range above.keys {
		child := above.fields[key]
		if old := v.fields[key]; old.Kind() == Object && child.kind == Object {
			var err error
			if child, err = r.merge(old, child); err != nil {
				return nil, err
			}
		}
		v.set(key, child)
	}
	return v, nil
}

func (r *resolver) node(n *node) (*Value, error) {
	if err := r.spend(1, n.pos); err != nil {
		return nil, err
	}
	switch n.kind {
	case nodeNull:
		return &Value{kind: Null, pos: n.pos, size: 1}, nil
	case nodeObject:
		return r.object(n.object, n.pos)
	case nodeArray:
		v := &Value{kind: Array, pos: n.pos, size: 1}
		for _, part := range n.parts {
			item, err := r.node(part)
			if err != nil {
				return nil, err
			}
			if item != nil {
				v.items = append(v.items, item)
				v.size = v.size + item.size
			}
		}
		return v, nil
	case nodeConcat:
		return r.concat(n)
	case nodeSubst:
		return r.substitute(n)
	}
	return &Value{kind: Text, pos: n.pos, text: n.text, size: 1 + len(n.text)}, nil
}

// substitute resolves a ${path} reference. It looks in the document first and then in the environment.
func (r *resolver) substitute(n *node) (*Value, error) {
	paths := [][]string{n.path}
	if len(n.base) > 0 {
		paths = [][]string{slices.Concat(n.base, n.path), n.path}
	}
	for _, path := range paths {
		v, err := r.lookup(path)
		if err != nil {
			if e := (*Error)(nil); errors.As(err, &e) {
				return nil, e
			}
			return nil, &Error{Pos: n.pos, Message: err.Error()}
		}
		if v != nil {
			moved := *v
			moved.pos = n.pos // point errors at the ${...} reference rather than at the value's definition
			return &moved, r.spend(v.size, n.pos)
		}
	}
	name := strings.Join(n.path, ".")
	if r.env != nil {
		if s, ok := r.env(name); ok {
			return &Value{kind: Text, pos: n.pos, text: s, size: 1 + len(s)}, r.spend(1+len(s), n.pos)
		}
	}
	if n.optional {
		return nil, nil
	}
	return nil, &Error{
		Pos:     n.pos,
		Message: fmt.Sprintf("undefined substitution %s: not found in the file or the environment", name),
	}
}

// lookup returns the value at path, or nil. It avoids resolving whole objects along the path, because that could create
// a false cycle. For example:
//
//	a { x = 1, y = ${a.x} }
//
// Resolving y looks up a.x. If that lookup resolved all of "a", it would need y again.
func (r *resolver) lookup(path []string) (*Value, error) {
	o := r.root
	for i, key := range path {
		f := o.fields[key]
		if f == nil {
			return nil, nil
		}
		if n := f.history[len(f.history)-1]; len(f.history) == 1 && n.kind == nodeObject && i < len(path)-1 {
			o = n.object
			continue
		}
		v, err := r.field(f)
		for _, key := range path[i+1:] {
			v = v.Get(key)
		}
		return v, err
	}
	return nil, nil
}

// concat joins strings, lists or objects.
func (r *resolver) concat(n *node) (*Value, error) {
	var out *Value
	var text strings.Builder
	for _, part := range n.parts {
		v, err := r.node(part)
		if err != nil {
			return nil, err
		}
		if v == nil {
			continue
		}
		if v.kind == Null {
			v.kind = Text
			v.text = "null"
		}
		switch {
		case part.kind == nodeSpace && (out == nil || out.kind != Text):
			// Ignore this white space. In a concatenation, white space is kept only between strings.
		case out == nil:
			out = v
			text.WriteString(v.text)
		case out.kind == Text && v.kind == Text:
			text.WriteString(v.text)
		case part.kind == nodeSpace:
		case out.kind == Object && v.kind == Object:
			if out, err = r.merge(out, v); err != nil {
				return nil, err
			}
		case out.kind == Array && v.kind == Array:
			out = &Value{kind: Array, pos: n.pos, items: slices.Concat(out.items, v.items), size: out.size + v.size}
		default:
			return nil, &Error{Pos: v.pos, Message: fmt.Sprintf("%s cannot follow %s", v.kind, out.kind)}
		}
		if err := r.spend(1+len(v.items), n.pos); err != nil {
			return nil, err
		}
	}
	if out != nil && out.kind == Text {
		s := text.String()
		out = &Value{kind: Text, pos: n.pos, text: s, size: 1 + len(s)}
	}
	return out, nil
}
