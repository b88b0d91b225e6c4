package match

import (
	"slices"
	"strings"
)

// maxLinearChildren is the number of children above which a node switches from a slice to a map.
const maxLinearChildren = 8

// node is one level of the trie. Nodes without values or children are pruned.
type node[V comparable] struct {
	few   []edge[V]           // children, while there are at most maxLinearChildren
	many  map[string]*node[V] // children by level, once there are more than maxLinearChildren
	plus  *node[V]            // child for the '+' wildcard
	here  set[V]              // values of filters that end at this node
	below set[V]              // values of filters that end with '#' right after this node, such as "a/#" at node "a"
}

type edge[V comparable] struct {
	level string
	node  *node[V]
}

// child returns the child node for a topic level that is not a wildcard, or nil if there is none.
func (n *node[V]) child(level string) *node[V] {
	if n.many != nil {
		return n.many[level]
	}
	for i := range n.few {
		if n.few[i].level == level {
			return n.few[i].node
		}
	}
	return nil
}

// ensureChild returns the child for a filter level, creating it if necessary.
func (n *node[V]) ensureChild(level string) *node[V] {
	if level == "+" {
		if n.plus == nil {
			n.plus = new(node[V])
		}
		return n.plus
	}
	c := n.child(level)
	if c != nil {
		return c
	}
	c = new(node[V])
	level = strings.Clone(level) // the substring would keep the whole filter in memory
	switch {
	case n.many != nil:
		n.many[level] = c
	case len(n.few) < maxLinearChildren:
		n.few = append(n.few, edge[V]{level, c})
	default:
		n.many = make(map[string]*node[V], 2*maxLinearChildren)
		for _, k := range n.few {
			n.many[k.level] = k.node
		}
		n.many[level] = c
		n.few = nil
	}
	return c
}

// match finds the filters at or below n that match the topic, and appends their values to dst.
//
// The topic argument holds the levels that remain to be matched, and more is false when none remain. The flag is needed
// because topic == "" can also mean that one empty level remains, as at the end of "a/".
func (n *node[V]) match(dst []V, topic string, more bool) []V {
	dst = n.below.append(dst)
	if !more {
		return n.here.append(dst)
	}
	level, rest, more := strings.Cut(topic, "/")
	if n.plus != nil {
		dst = n.plus.match(dst, rest, more)
	}
	if c := n.child(level); c != nil {
		dst = c.match(dst, rest, more)
	}
	return dst
}

// remove removes v from n's subtree and prunes empty nodes. The filter argument holds only the levels below n. If no
// levels remain, more is false.
func (n *node[V]) remove(filter string, more bool, v V) bool {
	if !more {
		return n.here.remove(v)
	}
	level, rest, more := strings.Cut(filter, "/")
	if level == "#" {
		return n.below.remove(v)
	}
	c := n.plus
	if level != "+" {
		c = n.child(level)
	}
	if c == nil || !c.remove(rest, more, v) {
		return false
	}
	if !c.empty() {
		return true
	}
	switch {
	case level == "+":
		n.plus = nil
	case n.many != nil:
		delete(n.many, level)
		if len(n.many) == 0 {
			n.many = nil
		}
	default:
		n.few = slices.DeleteFunc(n.few, func(k edge[V]) bool { return k.level == level })
	}
	return true
}

func (n *node[V]) empty() bool {
	return len(n.few) == 0 && len(n.many) == 0 && n.plus == nil && n.here.len() == 0 && n.below.len() == 0
}

// set holds the values stored under one filter. Values are kept in insertion order, but a removal may reorder them.
//
// Most sets are empty or hold one value. To keep tree nodes small, a set is just a pointer to its contents.
type set[V comparable] struct{ items *values[V] }

type values[V comparable] struct {
	list  []V
	index map[V]int // maps each value to its position in list; nil for small sets
}

// indexThreshold is the size at which a set adds a map, so that it can find a value without scanning its list.
const indexThreshold = 32

func (s *set[V]) len() int {
	if s.items == nil {
		return 0
	}
	return len(s.items.list)
}

func (s *set[V]) append(dst []V) []V {
	if s.items == nil {
		return dst
	}
	return append(dst, s.items.list...)
}

func (v *values[V]) find(x V) int {
	if v.index == nil {
		return slices.Index(v.list, x)
	}
	if i, ok := v.index[x]; ok {
		return i
	}
	return -1
}

func (s *set[V]) add(x V) bool {
	if s.items == nil {
		s.items = &values[V]{list: []V{x}}
		return true
	}
	v := s.items
	if v.find(x) >= 0 {
		return false
	}
	v.list = append(v.list, x)
	switch {
	case v.index != nil:
		v.index[x] = len(v.list) - 1
	case len(v.list) == indexThreshold:
		v.index = make(map[V]int, 2*indexThreshold)
		for i, x := range v.list {
			v.index[x] = i
		}
	}
	return true
}

// remove deletes x by moving the last value into its position.
func (s *set[V]) remove(x V) bool {
	if s.items == nil {
		return false
	}
	v := s.items
	i := v.find(x)
	if i < 0 {
		return false
	}
	last := len(v.list) - 1
	v.list[i] = v.list[last]
	if v.index != nil {
		v.index[v.list[i]] = i
		delete(v.index, x)
	}
	clear(v.list[last:])
	v.list = v.list[:last]
	if last == 0 {
		s.items = nil
	}
	return true
}
