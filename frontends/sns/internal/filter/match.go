package filter

import (
	"slices"

	"github.com/leasemq/broker/core/match"
)

// lookupSteps is the work of searching an object or an array.
const lookupSteps = 4

// Cost returns the steps that Match needs for a document without arrays, long strings or keys with dots. It is 0 for
// a nil Policy.
func (p *Policy) Cost() int {
	if p == nil {
		return 0
	}
	return p.cost
}

// Match reports whether the policy accepts a message, and subtracts its work from *steps. If that becomes negative, Match
// stops, and its result is meaningless.
func (p *Policy) Match(d *Document, steps *int) bool {
	return d != nil && p.root.match([]view{{members: d.root}}, steps)
}

// view is a part of an object of the message. The key "a.b" means the same as the key "b" in the object "a", so an object
// can have its members in several places.
type view struct {
	members
	skip int // length of the prefix, such as "a.", that all the names have
}

// below returns the members whose names continue with a field's name and a dot.
func (v view) below(name string) view {
	from, _ := v.search(v.skip, name+".")
	to, _ := v.search(v.skip, name+"/") // the character after the dot
	return view{v.members[from:to], v.skip + len(name) + 1}
}

// lookup returns the value of the named member.
func (v view) lookup(name string) (any, bool) {
	if i, ok := v.search(v.skip, name); ok {
		return v.members[i].value, true
	}
	return nil, false
}

// match tests an object of the message, which has no views if the message lacks it.
func (o *object) match(views []view, steps *int) bool {
	for i := range o.fields {
		f := &o.fields[i]
		*steps -= max(len(views), 1) * f.lookupSteps()
		switch {
		case *steps < 0,
			f.nested != nil && !f.matchNested(views, steps),
			f.nested == nil && !f.matchValues(views, steps):
			return false
		}
	}
	return o.alternatives == nil ||
		slices.ContainsFunc(o.alternatives, func(a *object) bool { return a.match(views, steps) })
}

func (f *field) lookupSteps() int { return lookupSteps + len(f.name)/searchBytesPerStep }

// matchNested tests the object with the field's name, or each object in an array with that name.
func (f *field) matchNested(views []view, steps *int) bool {
	var child []view
	inArray := false
	for _, v := range views {
		switch value, _ := v.lookup(f.name); value := value.(type) {
		case members:
			child = append(child, view{members: value})
		case elements:
			_, objects := value.split()
			element := make([]view, 1)
			for i := 0; i < len(objects) && *steps >= 0; i++ {
				element[0].members = objects[i].(members)
				inArray = true
				if f.nested.match(element, steps) {
					return true
				}
			}
		}
		if dotted := v.below(f.name); len(dotted.members) > 0 {
			child = append(child, dotted)
		}
	}
	return (child != nil || !inArray) && f.nested.match(child, steps)
}

// matchValues tests the value with the field's name, or each value in an array with that name. Objects do not count.
func (f *field) matchValues(views []view, steps *int) bool {
	found := false
	for _, v := range views {
		value, ok := v.lookup(f.name)
		list, isArray := value.(elements)
		if ok && !isArray {
			list = elements{value}
		}
		list, _ = list.split()
		found = found || len(list) > 0
		if intersects(f.values, list, steps) || f.satisfiedBy(list, steps) {
			return true
		}
	}
	return f.missing && !found
}

// intersects reports whether two sets without objects have a value in common. It searches the larger one.
func intersects(a, b elements, steps *int) bool {
	if len(a) > len(b) {
		a, b = b, a
	}
	for _, v := range a {
		s, _ := v.(string)
		*steps -= lookupSteps + len(s)/compareBytesPerStep
		if *steps < 0 {
			return false
		}
		if _, found := slices.BinarySearchFunc(b, v, compareValues); found {
			return true
		}
	}
	return false
}

// satisfiedBy reports whether one of the values meets one of the field's conditions.
func (f *field) satisfiedBy(values elements, steps *int) bool {
	for _, c := range f.conditions {
		for _, v := range values {
			*steps--
			if s, ok := v.(string); ok && c.bytesPerStep > 0 {
				*steps -= len(s) / c.bytesPerStep
			}
			if *steps < 0 || c.test(v) {
				return *steps >= 0
			}
		}
	}
	return false
}

// matchWildcard reports whether s matches a pattern in which * stands for any text.
func matchWildcard(s, pattern string) bool { return match.Glob(pattern, s) }
