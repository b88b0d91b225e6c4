// Package filter implements the filter policies of Amazon SNS subscriptions, as described in the Amazon SNS Developer
// Guide under "Amazon SNS message filtering".
package filter

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// Limits of a policy, as on AWS.
const (
	MaxBytes        = 256 << 10
	maxKeys         = 5
	maxCombinations = 150
	maxWildcards    = 3 // per pattern
)

// maxDepth limits the nesting of a policy, and the parts that a key with dots is split into.
const maxDepth = 32

// ErrNested means that a policy for message attributes has nested keys.
var ErrNested = errors.New("nested keys need the scope MessageBody")

// A SyntaxError explains an invalid policy, in AWS's words where they are known.
type SyntaxError string

// Error returns the explanation.
func (e SyntaxError) Error() string { return string(e) }

func invalid(format string, args ...any) error { return SyntaxError(fmt.Sprintf(format, args...)) }

// Policy is a parsed filter policy. It is safe for concurrent use.
type Policy struct {
	root *object
	cost int
}

// object is a JSON object in a policy. It matches if all its fields do, and one of its alternatives if it has any.
type object struct {
	fields       []field
	alternatives []*object // from "$or"
}

// field holds either nested keys or a list of values and conditions, of which one must match.
type field struct {
	name       string
	nested     *object
	values     elements
	conditions []condition
	missing    bool // the list has {"exists": false}
}

// condition tests one string, float64, bool or nil.
type condition struct {
	test func(v any) bool
	// bytesPerStep says how the work grows with the length of a string. It is 0 if the work does not grow.
	bytesPerStep int
}

type parser struct {
	text string
	body bool
	keys map[string]bool // paths of the lists of conditions
	cost int
}

// Parse parses a policy for message attributes, or for the message body if body is set. It returns nil for an empty text
// or object, which accept every message. The error is ErrNested or a [SyntaxError].
func Parse(text string, body bool) (*Policy, error) {
	if len(text) > MaxBytes {
		return nil, invalid("Filter policy is larger than %d bytes", MaxBytes)
	}
	var root map[string]any
	if err := json.Unmarshal([]byte(text), &root); err != nil && text != "" {
		return nil, invalid("failed to parse JSON. %v", err)
	}
	if len(root) == 0 {
		return nil, nil
	}
	p := parser{text: text, body: body, keys: make(map[string]bool)}
	o, combinations, err := p.object(root, "", 1, 1)
	switch {
	case err != nil:
		return nil, err
	case combinations > maxCombinations:
		return nil, invalid("Filter policy is too complex")
	}
	return &Policy{o, p.cost}, nil
}

// object parses a JSON object and counts its combinations. A list counts its length times its level; keys multiply, and
// alternatives add up. The depth differs from the level by also counting "$or".
func (p *parser) object(m map[string]any, path string, level, depth int) (_ *object, combinations int, err error) {
	if len(m) == 0 {
		return nil, 0, invalid("Empty objects are not allowed")
	}
	if depth > maxDepth || len(m) > maxCombinations {
		return nil, 0, invalid("Filter policy is too complex")
	}
	o := new(object)
	combinations = 1
	for _, name := range slices.Sorted(maps.Keys(m)) {
		f := field{name: name}
		n := 0
		switch v := m[name].(type) {
		case map[string]any:
			if f.nested, n, err = p.object(v, path+name+".", level+1, depth+1); err == nil && !p.body {
				err = ErrNested
			}
		case []any:
			if name == "$or" && isAlternatives(v) {
				n, err = p.alternatives(o, v, path, level, depth)
				break
			}
			p.keys[path+name] = true
			n = len(v) * level
			// Checked at once, because each path can be long.
			if err = p.list(&f, v); err == nil && len(p.keys) > maxKeys {
				err = invalid("Filter policy can not have more than %d keys", maxKeys)
			}
		default:
			err = invalid("%q must be an object or an array", p.firstScalar(m))
		}
		if err != nil {
			return nil, 0, err
		}
		combinations = min(combinations*n, maxCombinations+1)
		if f.nested != nil || f.values != nil || f.conditions != nil {
			o.fields = append(o.fields, p.split(f))
		}
	}
	return o, combinations, nil
}

// firstScalar returns the key of m that comes first in the policy's text, among those whose values are neither objects nor
// arrays.
func (p *parser) firstScalar(m map[string]any) string {
	maps.DeleteFunc(m, func(_ string, v any) bool {
		_, isObject := v.(map[string]any)
		_, isArray := v.([]any)
		return isObject || isArray
	})
	return slices.MinFunc(slices.Sorted(maps.Keys(m)), func(a, b string) int {
		return strings.Index(p.text, `"`+a+`"`) - strings.Index(p.text, `"`+b+`"`)
	})
}

// isAlternatives reports whether the value of "$or" is a list of policies. Otherwise "$or" is an ordinary key.
func isAlternatives(list []any) bool {
	return len(list) >= 2 && !slices.ContainsFunc(list, func(v any) bool {
		m, ok := v.(map[string]any)
		for name := range m {
			ok = ok && !isOperator(name)
		}
		return !ok
	})
}

func isOperator(name string) bool {
	return slices.Contains([]string{
		"prefix", "suffix", "equals-ignore-case", "wildcard", "anything-but", "numeric", "exists", "cidr",
	}, name)
}

func (p *parser) alternatives(o *object, list []any, path string, level, depth int) (combinations int, _ error) {
	for _, v := range list {
		alternative, n, err := p.object(v.(map[string]any), path, level, depth+1)
		if err != nil {
			return 0, err
		}
		o.alternatives = append(o.alternatives, alternative)
		combinations += n
		if combinations > maxCombinations {
			break // Parse refuses the policy
		}
	}
	return combinations, nil
}

// split turns the key "a.b" of a policy for the body into nested keys.
func (p *parser) split(f field) field {
	names := []string{f.name}
	if p.body {
		names = strings.SplitN(f.name, ".", maxDepth)
	}
	p.cost += len(names)*lookupSteps + len(f.name)/searchBytesPerStep
	f.name = names[len(names)-1]
	for _, name := range slices.Backward(names[:len(names)-1]) {
		f = field{name: name, nested: &object{fields: []field{f}}}
	}
	return f
}

func (p *parser) list(f *field, list []any) error {
	if len(list) == 0 {
		return invalid("Empty arrays are not allowed")
	}
	for _, v := range list {
		switch v := v.(type) {
		case []any:
			return invalid("Match value must be String, number, true, false, or null")
		case map[string]any:
			name, argument, err := onlyKey(v)
			if err != nil {
				return err
			}
			c, err := p.operator(name, argument)
			if err != nil {
				return err
			}
			if name == "exists" && argument == false {
				f.missing = true
			}
			f.conditions = append(f.conditions, c)
			p.cost++
		default:
			f.values = append(f.values, v)
		}
	}
	slices.SortFunc(f.values, compareValues)
	p.cost += lookupSteps
	return nil
}

func onlyKey(m map[string]any) (name string, value any, err error) {
	if len(m) != 1 {
		return "", nil, invalid("Only one key allowed in match expression")
	}
	for name, value = range m {
	}
	return name, value, nil
}

func (p *parser) operator(name string, argument any) (c condition, err error) {
	switch name {
	case "prefix", "suffix", "equals-ignore-case", "wildcard", "cidr":
		return p.stringOperator(name, argument)
	case "anything-but":
		return p.anythingBut(argument)
	case "numeric":
		return numeric(argument)
	case "exists":
		exists, ok := argument.(bool)
		if !ok {
			return c, invalid("exists match pattern must be either true or false.")
		}
		return condition{test: func(v any) bool { return exists && v != nil && v != "" }}, nil
	}
	return c, invalid("Unrecognized match type %s", name)
}

// The number of bytes that a condition can compare, or search for a substring, in one step.
const (
	compareBytesPerStep = 256
	searchBytesPerStep  = 8
)

func (p *parser) stringOperator(name string, argument any) (c condition, err error) {
	pattern, ok := argument.(string)
	if !ok {
		return c, invalid("%s match pattern must be a string", strings.Replace(name, "cidr", "prefix", 1))
	}
	p.cost += len(pattern) / searchBytesPerStep
	var test func(s, pattern string) bool
	switch name {
	case "prefix":
		test = strings.HasPrefix
		c.bytesPerStep = compareBytesPerStep
	case "suffix":
		test = strings.HasSuffix
		c.bytesPerStep = compareBytesPerStep
	case "equals-ignore-case":
		test = strings.EqualFold
		c.bytesPerStep = searchBytesPerStep
	case "wildcard":
		if strings.Count(pattern, "*") > maxWildcards || strings.Contains(pattern, "**") {
			return c, invalid("A wildcard pattern can have at most %d asterisks, which must not be adjacent",
				maxWildcards)
		}
		test = matchWildcard
		c.bytesPerStep = searchBytesPerStep
	case "cidr":
		test, err = cidr(pattern)
	}
	c.test = func(v any) bool {
		s, ok := v.(string)
		return ok && test(s, pattern)
	}
	return c, err
}

func cidr(pattern string) (func(s, _ string) bool, error) {
	address, bits, _ := strings.Cut(pattern, "/")
	if strings.Count(pattern, "/") != 1 {
		return nil, invalid("Malformed CIDR, one '/' required")
	}
	n, err := strconv.Atoi(bits)
	if err != nil {
		return nil, invalid("Malformed CIDR, mask bits must be an integer")
	}
	ip, err := netip.ParseAddr(address)
	if err != nil {
		return nil, invalid("Nonstandard IP address: %s", address)
	}
	network, err := ip.Prefix(n)
	if err != nil {
		return nil, invalid("Malformed CIDR, mask bits must be from 0 to %d", ip.BitLen())
	}
	return func(s, _ string) bool {
		const maxAddressBytes = 45
		if len(s) > maxAddressBytes {
			return false
		}
		ip, err := netip.ParseAddr(s)
		return err == nil && network.Contains(ip)
	}, nil
}

// anythingBut parses a value, a list of values, or a string operator, and returns the opposite condition.
func (p *parser) anythingBut(argument any) (c condition, err error) {
	switch v := argument.(type) {
	case map[string]any:
		name, pattern, err := onlyKey(v)
		if err == nil && name != "prefix" && name != "suffix" && name != "wildcard" {
			err = invalid("Unsupported anything-but pattern: %s", name)
		}
		if err != nil {
			return c, err
		}
		is, err := p.stringOperator(name, pattern)
		return condition{func(v any) bool { return !is.test(v) }, is.bytesPerStep}, err
	case []any:
		if len(v) == 0 {
			return c, invalid("Empty arrays are not allowed")
		}
	default:
		argument = []any{v}
	}
	excluded := make(map[any]bool)
	for _, v := range argument.([]any) {
		switch v := v.(type) {
		case string:
			excluded[v] = true
		case float64:
			excluded[truncate(v)] = true
		default:
			return c, invalid("Inside anything but list, start|null|boolean is not supported.")
		}
	}
	return condition{func(v any) bool {
		if n, ok := v.(float64); ok {
			return !excluded[truncate(n)]
		}
		return !excluded[v]
	}, compareBytesPerStep}, nil
}

// numeric parses one comparison, or a lower bound followed by an upper bound.
func numeric(argument any) (c condition, err error) {
	terms, ok := argument.([]any)
	if !ok {
		return c, invalid("Value of numeric must be an array.")
	}
	if len(terms) == 0 {
		return c, invalid("Invalid member in numeric match: ]")
	}

	// The terms alternate between operators and numbers, as in [">", 0, "<=", 5].
	low, high := math.Inf(-1), math.Inf(1) // both inclusive
	for i := 0; i < len(terms); i += 2 {
		isSecond := i == 2
		operator, isString := terms[i].(string)
		upper := operator == "<" || operator == "<="
		switch {
		case i > 2:
			return c, invalid("Too many terms in numeric range expression")
		case isSecond && !math.IsInf(high, 1): // the first comparison was not a lower bound
			return c, invalid("Too many elements in numeric expression")
		case isSecond && !isString:
			return c, invalid("Bad value in numeric range: %v", terms[i])
		case isSecond && !upper:
			return c, invalid("Bad numeric range operator: %s", operator)
		case !isString:
			return c, invalid("Invalid member in numeric match: %v", terms[i])
		case !upper && operator != "=" && operator != ">" && operator != ">=":
			return c, invalid("Unrecognized numeric range operator: %s", operator)
		}

		var operand any
		if i+1 < len(terms) {
			operand = terms[i+1]
		}
		n, isNumber := operand.(float64)
		switch {
		case !isNumber && operator == "=":
			return c, invalid("Value of equals must be numeric")
		case !isNumber:
			return c, invalid("Value of %s must be numeric", operator)
		case isSecond && terms[1].(float64) >= n:
			return c, invalid("Bottom must be less than top")
		}

		switch operator {
		case "=":
			low, high = truncate(n), truncate(n)
		case ">":
			low = math.Nextafter(n, math.Inf(1))
		case ">=":
			low = n
		case "<":
			high = math.Nextafter(n, math.Inf(-1))
		case "<=":
			high = n
		}
	}

	equals := terms[0] == "="
	return condition{test: func(v any) bool {
		n, ok := v.(float64)
		if equals {
			n = truncate(n)
		}
		return ok && low <= n && n <= high
	}}, nil
}
