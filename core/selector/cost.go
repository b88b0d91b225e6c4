package selector

import "unsafe"

// Costs, in steps.
const (
	lookupSteps          = 32  // allowance for finding a header in a typical message
	typicalValueBytes    = 256 // length of the longest header value in a typical message
	comparedBytesPerStep = 256
	searchedBytesPerStep = 4 // applies to a LIKE pattern without _ between its % wildcards
)

// Cost returns the most steps that Match takes for a typical message, which has up to 100 headers of up to 256 bytes
// each. A step is roughly 10 nanoseconds of work. The cost of a nil selector is 0.
func (s *Selector) Cost() int {
	if s == nil {
		return 0
	}
	return s.cost
}

// MemoryBytes estimates the memory that the compiled selector uses. It is 0 for a nil selector.
func (s *Selector) MemoryBytes() int {
	if s == nil {
		return 0
	}
	return s.bytes
}

// measure adds the cost and the memory of the tree below n to s.
func (s *Selector) measure(n *node) {
	if n == nil {
		return
	}
	s.cost += 1 + len(n.list)
	s.bytes += int(unsafe.Sizeof(*n)) + cap(n.list)*int(unsafe.Sizeof(Value{}))
	switch n.op {
	case opName:
		s.cost += lookupSteps
	case opRegex:
		s.cost += n.regex.size * typicalValueBytes
		s.bytes += n.regex.bytes
	case opLike:
		s.cost += n.like.steps(typicalValueBytes)
		for _, one := range n.like.segments {
			s.bytes += int(unsafe.Sizeof(one)) + cap(one.parts)*int(unsafe.Sizeof(""))
			if f := one.finder; f != nil {
				s.bytes += int(unsafe.Sizeof(*f)) + 4*cap(f.runes) + 8*finderWords*len(f.masks)
			}
		}
	}
	s.measure(n.a)
	s.measure(n.b)
	s.measure(n.c)
}

// steps returns the work of matching the pattern against n bytes. Only the segments between two % wildcards are
// searched for, in a single pass, so the slowest of them decides.
func (p *pattern) steps(n int) int {
	fixed := 0
	search := 0
	for i, one := range p.segments {
		fixed += len(one.parts)
		switch {
		case i == 0 || i == len(p.segments)-1:
		case one.finder != nil:
			search = max(search, n*(1+one.finder.last/128))
		default:
			search = max(search, n/searchedBytesPerStep)
		}
	}
	return fixed + search
}
