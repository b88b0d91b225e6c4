package selector

import (
	"strings"
	"unicode/utf8"
)

// op is the operator of a syntax tree node.
type op uint8

const (
	opLiteral op = iota
	opName
	opNot
	opAnd
	opOr
	opEqual
	opNotEqual
	opLess
	opLessEqual
	opGreater
	opGreaterEqual
	opBetween // a BETWEEN b AND c
	opIn
	opLike
	opRegex
	opIsNull
	opNegate
	opPlus // unary plus, which converts its operand to a number
	opAdd
	opSubtract
	opMultiply
	opDivide
	opRemainder
)

// node is a syntax tree node. Its op determines which fields are used.
type node struct {
	op      op
	negated bool // set for NOT BETWEEN, NOT IN, NOT LIKE and IS NOT NULL
	strict  bool // set for an identifier whose string value must not be converted
	a, b, c *node
	value   Value
	name    string
	list    []Value
	like    pattern
	regex   *regex
}

// exprType is the static type of an expression.
type exprType uint8

const (
	typeAny exprType = iota // an identifier, whose type is known only at evaluation
	typeBool
	typeNumber
	typeString
)

func (n *node) exprType() exprType {
	switch n.op {
	case opName:
		return typeAny
	case opLiteral:
		switch n.value.kind {
		case kindBool:
			return typeBool
		case kindString:
			return typeString
		}
		return typeNumber
	case opNegate, opPlus, opAdd, opSubtract, opMultiply, opDivide, opRemainder:
		return typeNumber
	}
	return typeBool
}

// parser is a recursive descent parser with one token of lookahead.
type parser struct {
	lexer
	token   token
	depth   int
	classes int  // Unicode classes in the patterns so far
	jms     bool // the text contains jmsMarker
	convert bool // the text starts with prefixConvert

	destinations []*node // the uses of JMSDestination
	marker       *node   // the name that starts with destinationMarker, if any
}

func (p *parser) parse() (*node, error) {
	if err := p.advance(); err != nil {
		return nil, err
	}
	at := p.token.at
	n, err := p.or()
	if err != nil {
		return nil, err
	}
	if p.token.kind != tokenEnd {
		return nil, p.unexpected("end of input")
	}
	return n, p.wantBool(n, at)
}

func (p *parser) advance() (err error) {
	p.token, err = p.next()
	return err
}

// is reports whether the next token is the given symbol or keyword.
func (p *parser) is(text string) bool {
	return (p.token.kind == tokenSymbol || p.token.kind == tokenKeyword) && p.token.text == text
}

// accept consumes the next token if it is the given symbol or keyword.
func (p *parser) accept(text string) (bool, error) {
	if !p.is(text) {
		return false, nil
	}
	return true, p.advance()
}

func (p *parser) expect(text string) error {
	if ok, err := p.accept(text); ok || err != nil {
		return err
	}
	return p.unexpected(text)
}

func (p *parser) unexpected(wanted string) error {
	t := &p.token
	switch t.kind {
	case tokenEnd:
		return syntaxError(t.at, "expected %s, found end of input", wanted)
	case tokenNumber, tokenString:
		return syntaxError(t.at, "expected %s, found a literal", wanted)
	}
	return syntaxError(t.at, "expected %s, found %q", wanted, t.text)
}

func (p *parser) wantBool(n *node, at int) error {
	if s := n.exprType(); s == typeNumber || s == typeString {
		return syntaxError(at, "expected a condition, found a value")
	}
	return nil
}

func (p *parser) wantNumber(n *node, at int) error {
	if s := n.exprType(); s == typeBool || s == typeString {
		return syntaxError(at, "expected a number")
	}
	return nil
}

// nest increments the nesting depth and enforces maxDepth.
func (p *parser) nest() error {
	p.depth++
	if p.depth > maxDepth {
		return syntaxError(p.token.at, "nested deeper than %d", maxDepth)
	}
	return nil
}

func (p *parser) or() (*node, error) {
	return p.chain(p.and, map[string]op{"OR": opOr}, p.wantBool)
}

func (p *parser) and() (*node, error) {
	return p.chain(p.not, map[string]op{"AND": opAnd}, p.wantBool)
}

// chain parses a series of left-associative operators of equal precedence, such as a + b - c. It calls part() to parse
// each operand and want() to check the operand's type.
func (p *parser) chain(
	part func() (*node, error), operators map[string]op, want func(n *node, at int) error,
) (*node, error) {
	at := p.token.at
	n, err := part()
	for err == nil && (p.token.kind == tokenSymbol || p.token.kind == tokenKeyword) {
		o, ok := operators[p.token.text]
		if !ok {
			break
		}
		if err = want(n, at); err == nil {
			err = p.advance()
		}
		if err != nil {
			break
		}
		at = p.token.at
		var right *node
		if right, err = part(); err == nil {
			n = &node{op: o, a: n, b: right}
			err = want(right, at)
		}
	}
	return n, err
}

func (p *parser) not() (*node, error) {
	ok, err := p.accept("NOT")
	if err != nil || !ok {
		if err != nil {
			return nil, err
		}
		return p.predicate()
	}
	if err := p.nest(); err != nil {
		return nil, err
	}
	defer func() { p.depth-- }()
	at := p.token.at
	n, err := p.not()
	if err != nil {
		return nil, err
	}
	return &node{op: opNot, a: n}, p.wantBool(n, at)
}

func comparison(t *token) (op, bool) {
	if t.kind != tokenSymbol {
		return 0, false
	}
	switch t.text {
	case "=":
		return opEqual, true
	case "<>":
		return opNotEqual, true
	case "<":
		return opLess, true
	case "<=":
		return opLessEqual, true
	case ">":
		return opGreater, true
	case ">=":
		return opGreaterEqual, true
	}
	return 0, false
}

// predicate parses a comparison or a bare expression.
func (p *parser) predicate() (*node, error) {
	at := p.token.at
	left, err := p.sum()
	if err != nil {
		return nil, err
	}
	if o, ok := comparison(&p.token); ok {
		return p.compare(o, left, at)
	}
	if ok, err := p.accept("IS"); ok || err != nil {
		return p.isNull(left, at, err)
	}
	negated, err := p.accept("NOT")
	if err != nil {
		return nil, err
	}
	n := &node{a: left, negated: negated}
	switch {
	case p.is("BETWEEN"):
		return n, p.between(n, at)
	case p.is("IN"):
		return n, p.in(n, at)
	case p.is("LIKE"):
		return n, p.like(n, at)
	case negated:
		return nil, p.unexpected("BETWEEN, IN or LIKE")
	}
	return left, nil
}

func (p *parser) compare(o op, left *node, at int) (*node, error) {
	ordered := o != opEqual && o != opNotEqual
	if ordered {
		if err := p.wantNumber(left, at); err != nil {
			return nil, err
		}
	}
	if err := p.advance(); err != nil {
		return nil, err
	}
	at = p.token.at
	right, err := p.sum()
	if err == nil && ordered {
		err = p.wantNumber(right, at)
	}
	if err != nil {
		return nil, err
	}
	if _, ok := comparison(&p.token); ok {
		return nil, p.unexpected("AND, OR or end of input")
	}
	return &node{op: o, a: left, b: right}, nil
}

func (p *parser) isNull(left *node, at int, err error) (*node, error) {
	n := &node{op: opIsNull, a: left}
	if err == nil {
		n.negated, err = p.accept("NOT")
	}
	if err == nil {
		err = p.expect("NULL")
	}
	if err == nil {
		err = wantName(left, at)
	}
	return n, err
}

func wantName(n *node, at int) error {
	if n.op != opName {
		return syntaxError(at, "expected a name")
	}
	return nil
}

func (p *parser) between(n *node, at int) (err error) {
	n.op = opBetween
	if err := p.wantNumber(n.a, at); err != nil {
		return err
	}
	for _, part := range []**node{&n.b, &n.c} {
		if err := p.advance(); err != nil { // skips the keyword BETWEEN in the first iteration, and AND in the second
			return err
		}
		at = p.token.at
		if *part, err = p.sum(); err != nil {
			return err
		}
		if err := p.wantNumber(*part, at); err != nil {
			return err
		}
		if part == &n.b && !p.is("AND") {
			return p.unexpected("AND")
		}
	}
	return nil
}

func (p *parser) in(n *node, at int) error {
	n.op = opIn
	if err := wantName(n.a, at); err != nil {
		return err
	}
	if err := p.advance(); err != nil {
		return err
	}
	if err := p.expect("("); err != nil {
		return err
	}
	for {
		v, err := p.listItem()
		if err != nil {
			return err
		}
		n.list = append(n.list, v)
		more, err := p.accept(",")
		if err != nil {
			return err
		}
		if !more {
			return p.expect(")")
		}
	}
}

// listItem parses one literal of an IN list.
func (p *parser) listItem() (Value, error) {
	minus, err := p.accept("-")
	if err != nil {
		return Value{}, err
	}
	t := p.token
	switch {
	case t.kind == tokenString && !minus:
		return String(t.text), p.advance()
	case t.kind != tokenNumber:
		return Value{}, p.unexpected("a literal")
	}
	n, err := p.literal(minus)
	if err != nil {
		return Value{}, err
	}
	if minus {
		return negate(n.value), nil
	}
	return n.value, nil
}

func (p *parser) like(n *node, at int) error {
	n.op = opLike
	if err := wantName(n.a, at); err != nil {
		return err
	}
	if err := p.advance(); err != nil {
		return err
	}
	text := p.token
	if text.kind != tokenString {
		return p.unexpected("a pattern in quotes")
	}
	if err := p.advance(); err != nil {
		return err
	}
	escape := rune(-1)
	ok, err := p.accept("ESCAPE")
	if err != nil {
		return err
	}
	if ok {
		t := p.token
		if t.kind != tokenString || utf8.RuneCountInString(t.text) != 1 {
			return syntaxError(t.at, "expected a single quoted character")
		}
		escape, _ = utf8.DecodeRuneInString(t.text)
		if err := p.advance(); err != nil {
			return err
		}
	}
	if len(text.text) > maxPatternBytes {
		return syntaxError(text.at, "pattern is too long: %d bytes, limit %d", len(text.text), maxPatternBytes)
	}
	if n.like, ok = newPattern(text.text, escape); !ok {
		return syntaxError(text.at, "pattern ends with the escape character")
	}
	return nil
}

func (p *parser) sum() (*node, error) {
	return p.chain(p.product, map[string]op{"+": opAdd, "-": opSubtract}, p.wantNumber)
}

func (p *parser) product() (*node, error) {
	return p.chain(p.signed, map[string]op{"*": opMultiply, "/": opDivide, "%": opRemainder}, p.wantNumber)
}

func (p *parser) signed() (*node, error) {
	minus := p.is("-")
	if !minus && !p.is("+") {
		return p.primary()
	}
	if err := p.nest(); err != nil {
		return nil, err
	}
	defer func() { p.depth-- }()
	if err := p.advance(); err != nil {
		return nil, err
	}
	at := p.token.at
	var n *node
	var err error
	if p.token.kind == tokenNumber {
		n, err = p.literal(minus)
	} else {
		n, err = p.signed()
	}
	if err != nil {
		return nil, err
	}
	o := opPlus
	if minus {
		o = opNegate
	}
	return &node{op: o, a: n}, p.wantNumber(n, at)
}

// literal parses a number. The minus argument is true if the number follows a minus sign.
func (p *parser) literal(minus bool) (*node, error) {
	t := p.token
	if t.minInt && !minus {
		return nil, syntaxError(t.at, "not a 64-bit integer")
	}
	return &node{op: opLiteral, value: t.value}, p.advance()
}

func (p *parser) primary() (*node, error) {
	t := p.token
	switch t.kind {
	case tokenNumber:
		return p.literal(false)
	case tokenString:
		return &node{op: opLiteral, value: String(t.text)}, p.advance()
	case tokenName:
		return p.name(t)
	}
	switch {
	case p.is("TRUE") || p.is("FALSE"):
		return &node{op: opLiteral, value: Bool(t.text == "TRUE")}, p.advance()
	case !p.is("("):
		return nil, p.unexpected("a name, a literal or a parenthesis")
	}
	if err := p.nest(); err != nil {
		return nil, err
	}
	defer func() { p.depth-- }()
	if err := p.advance(); err != nil {
		return nil, err
	}
	n, err := p.or()
	if err != nil {
		return nil, err
	}
	return n, p.expect(")")
}

// name parses an identifier or a function call.
func (p *parser) name(t token) (*node, error) {
	if err := p.advance(); err != nil {
		return nil, err
	}
	if p.is("(") {
		return p.call(t)
	}
	n := &node{op: opName, name: t.text}
	p.jms = p.jms || t.text == jmsMarker
	if strings.HasPrefix(t.text, destinationMarker) {
		p.marker = n
	} else if t.text == "JMSDestination" {
		p.destinations = append(p.destinations, n)
	}
	return n, nil
}
