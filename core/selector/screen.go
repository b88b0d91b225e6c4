package selector

import (
	"hash/fnv"
	"math"
	"strings"
	"unique"
	"unsafe"
)

// These limits keep the work of Screen.Rejects to a few steps, whatever the selector and the message.
const (
	maxRequirements  = 4 // of one selector
	maxScreenedNames = 8 // that one Screen looks up
)

// requirement is a simple test of one name, which every message that a selector matches must pass. The name must have a
// value. Testing a requirement rarely follows a pointer, because with thousands of selectors each would miss the CPU's cache.
type requirement struct {
	name      unique.Handle[string]
	texts     uint64  // a Bloom filter: the textBits of a string must all be set
	prefix    string  // a string must start with this
	low, high float64 // a value that converts to a number must be within these bounds, which are inclusive
}

// textBits returns the up to three bits that stand for a string in requirement.texts.
func textBits(text string) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(text))          // never fails
	sum := h.Sum64() * 0x9e3779b97f4a7c15 // Fibonacci hashing lets the last byte affect the high bits
	return 1<<(sum>>58) | 1<<(sum>>52&63) | 1<<(sum>>46&63)
}

// collectRequirements adds the requirements of the condition n to s.
func (s *Selector) collectRequirements(n *node) {
	if n.op == opAnd {
		s.collectRequirements(n.a)
		s.collectRequirements(n.b)
		return
	}
	if r, ok := n.requirement(); ok && len(s.requirements) < maxRequirements {
		s.requirements = append(s.requirements, r)
		s.bytes += int(unsafe.Sizeof(r))
	}
}

// requirement returns what the predicate n requires, if it compares a name with something.
func (n *node) requirement() (_ requirement, ok bool) {
	if n.negated || n.a == nil || n.a.op != opName {
		return requirement{}, false
	}
	if strings.HasPrefix(n.a.name, TopicOutside) { // the lookup can be costly
		return requirement{}, false
	}
	r := requirement{texts: math.MaxUint64, low: math.Inf(-1), high: math.Inf(1)}
	switch n.op {
	case opEqual:
		r.allowOnly(n.b.constant())
	case opIn:
		r.allowOnly(n.list...)
	case opLike:
		r.prefix = n.like.segments[0].parts[0]
	case opLess, opLessEqual:
		r.high = n.b.bound(r.high)
	case opGreater, opGreaterEqual:
		r.low = n.b.bound(r.low)
	case opBetween:
		r.low = n.b.bound(r.low)
		r.high = n.c.bound(r.high)
	default:
		return requirement{}, false
	}
	r.name = unique.Make(n.a.name)
	return r, true
}

// allowOnly restricts r to the values, if they are all strings or all numbers.
func (r *requirement) allowOnly(values ...Value) {
	var texts uint64
	low := math.Inf(1)
	high := math.Inf(-1)
	numbers := 0
	for _, v := range values {
		switch {
		case v.kind == kindString:
			texts |= textBits(v.text)
		case v.isNumber():
			low = min(low, v.float())
			high = max(high, v.float())
			numbers++
		default:
			return
		}
	}
	switch numbers {
	case 0:
		r.texts = texts
	case len(values):
		r.low = low
		r.high = high
	}
}

// constant returns the value of n if it is a literal, possibly with a minus sign. Otherwise the result is unknown.
func (n *node) constant() Value {
	switch n.op {
	case opLiteral:
		return n.value
	case opNegate:
		return n.evalSign(n.a.constant())
	}
	return Value{}
}

// bound returns the value of n if it is a constant number, and otherwise the fallback.
func (n *node) bound(fallback float64) float64 {
	if v := n.constant(); v.isNumber() {
		return v.float()
	}
	return fallback
}

// Screen rules out selectors for one message, several times faster than [Selector.Match] would. It tests the comparisons,
// IN lists and LIKE prefixes that a selector joins with AND. A Screen is not safe for concurrent use.
type Screen struct {
	// Get looks up a header or property of the message, as for Selector.Match. It is called at most once for each name.
	Get func(name string) (Value, bool)

	values []screenedValue
}

// screenedValue is the value of a name in the forms that a requirement tests.
type screenedValue struct {
	name    unique.Handle[string]
	missing bool
	bits    uint64 // the textBits of text, or 0 if the value is not a string or is too long
	text    string
	number  float64 // NaN, which is outside no bounds, if the value does not convert to a number
}

// Rejects reports whether sel certainly does not match the message. If it returns false, only [Selector.Match] can tell.
// sel must not be nil.
func (s *Screen) Rejects(sel *Selector) bool {
	for i := range sel.requirements {
		r := &sel.requirements[i]
		if v := s.value(r.name); v != nil && r.rejects(v) {
			return true
		}
	}
	return false
}

// value returns the value of a name, or nil if s has looked up too many others.
func (s *Screen) value(name unique.Handle[string]) *screenedValue {
	for i := range s.values {
		if s.values[i].name == name {
			return &s.values[i]
		}
	}
	if len(s.values) == maxScreenedNames {
		return nil
	}
	v, found := s.Get(name.Value())
	screened := screenedValue{name: name, missing: !found || v.unknown(), number: math.NaN()}
	if v.kind == kindString && len(v.text) <= typicalValueBytes {
		screened.bits = textBits(v.text)
		screened.text = strings.Clone(v.text) // the next lookup may reuse the buffer
	}
	if number, ok := v.number(); ok {
		screened.number = number.float()
	}
	s.values = append(s.values, screened)
	return &s.values[len(s.values)-1]
}

func (r *requirement) rejects(v *screenedValue) bool {
	// Rounding a large integer to a float keeps the order, except that it can make two numbers equal. The bounds are
	// therefore inclusive, even for < and >.
	switch {
	case v.missing, v.number < r.low, v.number > r.high:
		return true
	case v.bits == 0:
		return false
	}
	return v.bits&r.texts != v.bits || !strings.HasPrefix(v.text, r.prefix)
}
