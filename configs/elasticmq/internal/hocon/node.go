package hocon

// nodeKind is the type of a syntax tree node.
type nodeKind uint8

const (
	nodeNull nodeKind = iota
	nodeText
	nodeSpace // white space between two parts of a concatenation
	nodeArray
	nodeObject
	nodeConcat
	nodeSubst
	nodeAppend // the += operator; parts[0] is the value to append
)

// node is an element of the syntax tree: a value as it was written, before ${...} substitutions are applied.
type node struct {
	kind   nodeKind
	pos    Pos
	text   string   // set for nodeText and nodeSpace
	parts  []*node  // set for nodeArray, nodeConcat and nodeAppend
	object *object  // set for nodeObject
	path   []string // for nodeSubst, the key path to substitute
	// base is set for a nodeSubst in an included file. It is the key path at which the file was included. For example,
	// a.b { include "x.conf" } gives the base [a b].
	base       []string
	optional   bool // for nodeSubst, whether the form is ${?path}
	unresolved bool // whether the value depends on a ${...} substitution or on the key's previous value
}

// object holds an object's fields in source order.
type object struct {
	keys   []string
	fields map[string]*field
}

// field holds the values assigned to one key, oldest first.
//
// HOCON allows a key to be assigned repeatedly. An earlier value is kept if a later assignment may need it:
//   - The key may refer to itself, as in a = ${a}.
//   - Two objects assigned to the same key are merged.
type field struct {
	history []*node
}

func newObject() *object { return &object{fields: map[string]*field{}} }

// put assigns n to key. Objects are merged; any other value replaces the previous one.
func (o *object) put(key string, n *node) {
	f := o.fields[key]
	if f == nil {
		o.fields[key] = &field{history: []*node{n}}
		o.keys = append(o.keys, key)
		return
	}
	last := f.history[len(f.history)-1]
	switch {
	case n.kind == nodeObject && last.kind == nodeObject:
		last.object.merge(n.object)
		last.unresolved = last.unresolved || n.unresolved
	case n.unresolved, n.kind == nodeObject && last.unresolved:
		f.history = append(f.history, n)
	default:
		f.history = []*node{n}
	}
}

func (o *object) merge(from *object) {
	for _, key := range from.keys {
		for _, n := range from.fields[key].history {
			o.put(key, n)
		}
	}
}

// wrap puts n inside one nested object for each key in path. For example, a.b = 1 becomes a { b = 1 }.
func wrap(path []string, n *node) *node {
	for i := len(path) - 1; i >= 0; i-- {
		o := newObject()
		o.put(path[i], n)
		n = &node{kind: nodeObject, pos: n.pos, object: o, unresolved: n.unresolved}
	}
	return n
}
