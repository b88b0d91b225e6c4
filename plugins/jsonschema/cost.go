package jsonschema

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/big"
	"regexp/syntax"
	"slices"
	"strconv"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/santhosh-tekuri/jsonschema/v6/kind"
)

// The validator cannot be interrupted, so its work is counted in advance. A step is one subschema applied to one value,
// or other work of about a microsecond.
const (
	maxSteps      = 1_000_000 // per message and rule
	maxValueSteps = 10_000    // for one value without its members; checked when a schema is loaded
)

// schema is a compiled schema whose cost can be counted.
type schema struct {
	root *jsonschema.Schema
	// negations maps the root and each "if" to a schema that accepts what it rejects. Inside "not", the validator keeps
	// no details of errors, which saves memory.
	negations map[*jsonschema.Schema]*jsonschema.Schema
	same      map[*jsonschema.Schema][]*jsonschema.Schema // the result of sameValue for the root and every subschema
	patterns  map[jsonschema.Regexp]int64                 // number of instructions in each regular expression
}

func newSchema(compiler *jsonschema.Compiler, file string) (s *schema, err error) {
	s = &schema{
		same:      map[*jsonschema.Schema][]*jsonschema.Schema{},
		patterns:  map[jsonschema.Regexp]int64{},
		negations: map[*jsonschema.Schema]*jsonschema.Schema{},
	}
	if s.root, err = compiler.Compile(file); err != nil {
		return nil, err
	}
	s.prepare(s.root)
	for sub := range s.same {
		if c := (counter{schema: s, left: maxValueSteps, allBranches: true}); !c.add(sub, nil, 0) {
			return nil, fmt.Errorf("%s takes more than %d steps for one value; use fewer nested or circular references",
				sub.Location, maxValueSteps)
		}
		if err := s.negate(compiler, sub.If); err != nil {
			return nil, err
		}
	}
	return s, s.negate(compiler, s.root)
}

func (s *schema) negate(compiler *jsonschema.Compiler, sub *jsonschema.Schema) (err error) {
	if sub == nil {
		return nil
	}
	url := fmt.Sprintf("urn:not:%p:%d", s, len(s.negations))
	if err = compiler.AddResource(url, map[string]any{"not": map[string]any{"$ref": sub.Location}}); err == nil {
		s.negations[sub], err = compiler.Compile(url)
	}
	return err
}

// prepare adds sub and its subschemas to s.same. It measures their patterns and replaces their uniqueItems check.
func (s *schema) prepare(sub *jsonschema.Schema) {
	if _, seen := s.same[sub]; seen || sub == nil {
		return
	}
	s.same[sub] = s.sameValue(sub)
	if sub.UniqueItems {
		sub.UniqueItems = false
		sub.Extensions = append(sub.Extensions, uniqueItems{})
	}
	for _, pattern := range append(slices.Collect(maps.Keys(sub.PatternProperties)), sub.Pattern) {
		if pattern != nil {
			parsed, _ := syntax.Parse(pattern.String(), syntax.Perl) // the compiler has accepted the pattern
			program, _ := syntax.Compile(parsed.Simplify())
			s.patterns[pattern] = int64(len(program.Inst))
		}
	}
	tuple, _ := sub.Items.([]*jsonschema.Schema)
	for _, next := range slices.Concat(s.same[sub], tuple, sub.PrefixItems,
		slices.Collect(maps.Values(sub.Properties)), slices.Collect(maps.Values(sub.PatternProperties)),
		[]*jsonschema.Schema{
			sub.If, sub.Then, sub.Else, sub.PropertyNames, asSchema(sub.AdditionalProperties),
			sub.UnevaluatedProperties,
			sub.Contains, asSchema(sub.Items), asSchema(sub.AdditionalItems), sub.Items2020, sub.UnevaluatedItems,
		}) {
		s.prepare(next)
	}
}

func asSchema(v any) *jsonschema.Schema {
	sub, _ := v.(*jsonschema.Schema)
	return sub
}

// sameValue returns the subschemas that may apply to the same value as sub, except for if, then and else. It assumes
// that a dynamic reference leads to the root if it can, and otherwise to its static target.
func (s *schema) sameValue(sub *jsonschema.Schema) []*jsonschema.Schema {
	recursive := sub.RecursiveRef
	dynamic := (*jsonschema.Schema)(nil)
	if recursive != nil && recursive.RecursiveAnchor && s.root.RecursiveAnchor {
		recursive = s.root
	}
	if ref := sub.DynamicRef; ref != nil {
		dynamic = ref.Ref
		if ref.Anchor != "" && ref.Anchor == s.root.DynamicAnchor {
			dynamic = s.root
		}
	}
	list := slices.Concat(sub.AllOf, sub.AnyOf, sub.OneOf, []*jsonschema.Schema{sub.Ref, sub.Not, recursive, dynamic})
	for _, dependent := range sub.Dependencies {
		list = append(list, asSchema(dependent))
	}
	return slices.AppendSeq(list, maps.Values(sub.DependentSchemas))
}

// counter counts the steps that a validation can take.
type counter struct {
	*schema
	left        int64
	allBranches bool // count both then and else, without evaluating the condition
}

// add counts the steps for applying sub to v, and reports whether any are left. The hops argument is the number of
// enclosing subschemas that apply to the same value.
func (c *counter) add(sub *jsonschema.Schema, v any, hops int) bool {
	if sub == nil || c.left < 0 {
		return c.left >= 0
	}
	c.left -= int64(1 + hops/16 + len(sub.Required)/16)
	if !c.addValue(sub, v) {
		return c.left >= 0
	}
	for _, next := range c.same[sub] {
		c.add(next, v, hops+1)
	}
	if before := c.left; sub.If != nil && c.add(sub.If, v, hops+1) {
		c.left -= before - c.left // the condition is evaluated here and in the validation
		holds := !c.allBranches && c.left >= 0 && c.negations[sub.If].Validate(v) != nil
		if holds || c.allBranches {
			c.add(sub.Then, v, hops+1)
		}
		if !holds {
			c.add(sub.Else, v, hops+1)
		}
	}
	return c.left >= 0
}

// addValue counts the keywords that depend on the type of v. It returns false if the validator would stop, because sub
// does not allow an object or array.
func (c *counter) addValue(sub *jsonschema.Schema, v any) bool {
	choices := 0
	if sub.Enum != nil {
		choices = len(sub.Enum.Values)
	}
	switch v := v.(type) {
	case json.Number:
		c.left -= int64(1+choices) * int64(numberSteps(v))
	case string:
		c.left -= int64(choices/64+len(v)/256) + int64(len(v))*c.patterns[sub.Pattern]/128
		if sub.Format != nil && sub.Format.Name == "regex" {
			c.left -= 500 * int64(len(v)) // a few bytes can repeat an expression 1,000 times
		} else if sub.Format != nil {
			c.left -= int64(len(v) / 8)
		}
	case map[string]any:
		if !allows(sub, "object") {
			return false
		}
		c.left -= int64(choices + len(v)/4)
		c.addMembers(sub, v)
	case []any:
		if !allows(sub, "array") {
			return false
		}
		c.left -= int64(choices + len(v)/4)
		c.addItems(sub, v)
	}
	return true
}

// addMembers counts the steps for the names and values of an object.
func (c *counter) addMembers(sub *jsonschema.Schema, object map[string]any) {
	for name, member := range object {
		property := sub.Properties[name]
		evaluated := property != nil
		c.add(property, member, 0)
		for pattern, next := range sub.PatternProperties {
			c.left -= 1 + int64(len(name))*c.patterns[pattern]/64
			if c.left >= 0 && pattern.MatchString(name) {
				evaluated = c.add(next, member, 0)
			}
		}
		if !evaluated {
			c.add(asSchema(sub.AdditionalProperties), member, 0)
			c.add(sub.UnevaluatedProperties, member, 0)
		}
		c.left -= int64(len(name) / 256)
		if sub.PropertyNames != nil {
			c.add(sub.PropertyNames, name, 0)
		}
	}
}

// addItems counts the steps for the items of an array.
func (c *counter) addItems(sub *jsonschema.Schema, array []any) {
	if len(sub.Extensions) > 0 { // uniqueItems; see prepare
		c.left -= int64(deepSteps(array))
	}
	tuple, _ := sub.Items.([]*jsonschema.Schema)
	tuple = slices.Concat(tuple, sub.PrefixItems)
	for i, item := range array {
		c.add(sub.Contains, item, 0)
		if i < len(tuple) {
			c.add(tuple[i], item, 0)
			continue
		}
		itemSchemas := [...]*jsonschema.Schema{
			asSchema(sub.Items), asSchema(sub.AdditionalItems), sub.Items2020, sub.UnevaluatedItems,
		}
		for _, next := range itemSchemas {
			c.add(next, item, 0)
		}
	}
}

func allows(sub *jsonschema.Schema, typeName string) bool {
	var wanted jsonschema.Types
	wanted.Add(typeName)
	return sub.Types == nil || sub.Types.IsEmpty() || *sub.Types&wanted != 0
}

// numberSteps returns the cost of expanding a number to full precision.
func numberSteps(n json.Number) int {
	f, err := n.Float64()
	huge := f > 1e24 || f < -1e24
	tiny := len(n) > 4 && f < 1e-24 && f > -1e-24
	if err != nil || len(n) > 24 || huge || tiny {
		return 32
	}
	return 1
}

// deepSteps returns the cost of appendCanonical.
func deepSteps(v any) (steps int) {
	switch v := v.(type) {
	case json.Number:
		return numberSteps(v)
	case string:
		return 1 + len(v)/256
	case []any:
		for _, item := range v {
			steps += deepSteps(item)
		}
	case map[string]any:
		for name, member := range v {
			steps += 1 + len(name)/256 + deepSteps(member)
		}
	}
	return steps + 1
}

// uniqueItems replaces the validator's own check, which takes quadratic time for items whose hashes collide, such as
// [[],[]] and [[[]]].
type uniqueItems struct{}

// Validate implements jsonschema.SchemaExt.
func (uniqueItems) Validate(ctx *jsonschema.ValidatorContext, v any) {
	items, _ := v.([]any)
	seen := make(map[string]int, len(items))
	for i, item := range items {
		key := string(appendCanonical(nil, item))
		if first, ok := seen[key]; ok {
			ctx.AddError(&kind.UniqueItems{Duplicates: [2]int{first, i}})
			return
		}
		seen[key] = i
	}
}

// appendCanonical appends an encoding of v that is the same only for equal JSON values.
func appendCanonical(b []byte, v any) []byte {
	switch v := v.(type) {
	case json.Number:
		n, _ := new(big.Rat).SetString(string(v))
		b = append(b, "n"+n.RatString()...)
	case string:
		b = append(append(b, "s"+strconv.Itoa(len(v))+":"...), v...)
	case []any:
		b = append(b, '[')
		for _, item := range v {
			b = appendCanonical(b, item)
		}
	case map[string]any:
		b = append(b, '{')
		for _, name := range slices.Sorted(maps.Keys(v)) {
			b = appendCanonical(appendCanonical(b, name), v[name])
		}
	default:
		b = fmt.Append(b, v)
	}
	return append(b, ';')
}
