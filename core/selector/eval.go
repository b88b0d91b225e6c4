package selector

import "math"

// evaluation holds the arguments of Selector.Match.
type evaluation struct {
	get   func(name string) (Value, bool)
	steps *int
}

// spend subtracts n from the remaining steps, and reports whether the evaluation may continue.
func (e *evaluation) spend(n int) bool {
	*e.steps -= n
	return *e.steps >= 0
}

// eval returns the value of n for a message. The value is meaningless once the steps have run out.
func (n *node) eval(e *evaluation) Value {
	if !e.spend(1 + len(n.list)) {
		return Value{}
	}
	switch n.op {
	case opLiteral:
		return n.value
	case opName:
		if v, ok := e.get(n.name); ok && e.spend(len(v.text)/comparedBytesPerStep) {
			v.strict = n.strict
			return v
		}
		return Value{}
	case opNot:
		return not(condition(n.a.eval(e)))
	case opAnd, opOr:
		return n.evalLogical(e)
	case opBetween:
		return n.evalBetween(e)
	case opIn:
		return n.applyNot(n.evalIn(n.a.eval(e)))
	case opLike:
		return n.applyNot(n.evalLike(e, n.a.eval(e)))
	case opRegex:
		return n.evalRegex(e, n.a.eval(e))
	case opIsNull:
		return n.applyNot(Bool(n.a.eval(e).unknown()))
	case opNegate, opPlus:
		return n.evalSign(n.a.eval(e))
	case opAdd, opSubtract, opMultiply, opDivide, opRemainder:
		return calculate(n.op, n.a.eval(e), n.b.eval(e))
	}
	return compare(n.op, n.a.eval(e), n.b.eval(e))
}

// condition converts v to a boolean. An unknown value (SQL NULL) stays unknown. Any other value that cannot be
// converted is false.
func condition(v Value) Value {
	if v.kind == kindBool || v.kind == kindUnknown {
		return v
	}
	v, _ = v.boolean()
	return Bool(v.isTrue())
}

func not(v Value) Value {
	if v.unknown() {
		return v
	}
	return Bool(!v.isTrue())
}

// applyNot returns NOT v if n is a negated predicate, such as NOT LIKE. Otherwise it returns v unchanged.
func (n *node) applyNot(v Value) Value {
	if n.negated {
		return not(v)
	}
	return v
}

func (n *node) evalLogical(e *evaluation) Value {
	// One true operand makes OR true, and one false operand makes AND false. The variable "decides" holds that value
	// for n's operator.
	decides := n.op == opOr
	a := condition(n.a.eval(e))
	if !a.unknown() && a.isTrue() == decides {
		return a
	}
	b := condition(n.b.eval(e))
	bDecides := !b.unknown() && b.isTrue() == decides
	if bDecides || a.unknown() == b.unknown() {
		return b
	}
	return Value{}
}

func (n *node) evalBetween(e *evaluation) Value {
	v := n.a.eval(e)
	low := compare(opGreaterEqual, v, n.b.eval(e))
	high := compare(opLessEqual, v, n.c.eval(e))
	switch {
	case low.isFalse() || high.isFalse():
		return n.applyNot(Bool(false))
	case low.unknown() || high.unknown():
		return Value{}
	}
	return n.applyNot(Bool(true))
}

func (n *node) evalIn(v Value) Value {
	if v.unknown() {
		return v
	}
	var result Value // unknown if no element has the value's type, so that NOT IN does not select it either
	for _, w := range n.list {
		if w.unknown() {
			continue
		}
		switch same, compatible := equal(v, w); {
		case compatible && same:
			return Bool(true)
		case compatible:
			result = Bool(false)
		}
	}
	return result
}

func (n *node) evalLike(e *evaluation, v Value) Value {
	if v.unknown() || !e.spend(n.like.steps(len(v.text))) {
		return Value{}
	}
	return Bool(v.kind == kindString && n.like.match(v.text))
}

func (n *node) evalSign(v Value) Value {
	v, ok := v.number()
	switch {
	case !ok:
		return Value{}
	case n.op == opNegate:
		return negate(v)
	}
	return v
}

func negate(v Value) Value {
	if v.kind == kindInt {
		return Int(-int64(v.bits))
	}
	return Float(-v.float())
}

// compare applies the comparison operator o to a and b. If they cannot be converted to a common type, the result is
// false for every operator, even for <>.
func compare(o op, a, b Value) Value {
	if a.unknown() || b.unknown() {
		return Value{}
	}
	if o == opEqual || o == opNotEqual {
		same, compatible := equal(a, b)
		return Bool(compatible && same == (o == opEqual))
	}
	a, ok := a.number()
	if !ok {
		return Bool(false)
	}
	if b, ok = b.number(); !ok {
		return Bool(false)
	}
	if a.kind == kindInt && b.kind == kindInt {
		return Bool(ordered(o, int64(a.bits), int64(b.bits)))
	}
	return Bool(ordered(o, a.float(), b.float()))
}

func ordered[T int64 | float64](o op, a, b T) bool {
	switch o {
	case opLess:
		return a < b
	case opLessEqual:
		return a <= b
	case opGreater:
		return a > b
	}
	return a >= b
}

// equal compares two values, neither of which is unknown (SQL NULL). The second result is false if they cannot be
// converted to a common type.
func equal(a, b Value) (same, compatible bool) {
	switch {
	case a.kind == kindString && b.kind == kindString:
		return a.text == b.text, true
	case a.kind == kindBool || b.kind == kindBool:
		a, ok := a.boolean()
		if !ok {
			return false, false
		}
		b, ok := b.boolean()
		return a.bits == b.bits, ok
	}
	a, ok := a.number()
	if !ok {
		return false, false
	}
	if b, ok = b.number(); !ok {
		return false, false
	}
	if a.kind == kindInt && b.kind == kindInt {
		return a.bits == b.bits, true
	}
	return a.float() == b.float(), true
}

// calculate applies an arithmetic operator with Java semantics.
func calculate(o op, a, b Value) Value {
	a, ok := a.number()
	if !ok {
		return Value{}
	}
	if b, ok = b.number(); !ok {
		return Value{}
	}
	if a.kind == kindInt && b.kind == kindInt {
		x := int64(a.bits)
		y := int64(b.bits)
		switch {
		case o == opAdd:
			return Int(x + y)
		case o == opSubtract:
			return Int(x - y)
		case o == opMultiply:
			return Int(x * y)
		case y == 0:
			return Value{}
		case o == opRemainder:
			return Int(x % y)
		}
		return Int(x / y)
	}
	x := a.float()
	y := b.float()
	switch o {
	case opAdd:
		return Float(x + y)
	case opSubtract:
		return Float(x - y)
	case opMultiply:
		return Float(x * y)
	case opRemainder:
		return Float(math.Mod(x, y))
	}
	return Float(x / y)
}
