package jsonschema

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/santhosh-tekuri/jsonschema/v6"

	"github.com/leasemq/broker/core/budget"
)

// These limits on a message's JSON keep validation cheap. Even a small message could otherwise be expensive, because
// the validator:
//   - recurses into nested values,
//   - keeps an error for every invalid value, and
//   - expands numbers such as 1e999999 to full precision.
const (
	maxDepth          = 64
	maxValues         = 100_000
	maxNumberBytes    = 100
	maxExponentDigits = 3
)

const (
	// A validation within these two limits is cheap, so it needs no slot and no memory reservation.
	cheapBytes, cheapSteps = 4 << 10, 1000
	// maxDetailedSteps limits the validations whose errors are described, because each step can add an error.
	maxDetailedSteps = 10_000
	valueBytes       = 256 // estimated memory of a decoded value and of its error
)

// reserve waits until the user may run an expensive validation of a body with the given size.
func (p *Plugin) reserve(ctx context.Context, user string, size int) (release func(), err error) {
	slot := new(budget.Reservation)
	account := p.memory.Open(0, func() {}) // a validation ends soon without being evicted
	account.SetUser(user)
	release = func() {
		p.slots.TryResize(slot, account, 0)
		account.Close()
	}
	for ctx.Err() == nil && !p.slots.Resize(ctx, slot, account, 1) {
	}
	err = ctx.Err()
	if err == nil {
		err = account.Reserve(ctx, 3*size+min(size/2, maxValues)*valueBytes)
	}
	if err != nil {
		release()
	}
	return release, err
}

// validate checks body against the schema. If the body violates the schema in several ways, the error describes only
// one of them.
func (p *Plugin) validate(ctx context.Context, user string, s *schema, body []byte) error {
	if len(body) <= cheapBytes {
		if err := s.validate(body, cheapSteps); err != errTooComplex {
			return err
		}
	}
	release, err := p.reserve(ctx, user, len(body))
	if err != nil {
		return err
	}
	defer release()
	return s.validate(body, maxSteps)
}

var errTooComplex = errors.New("body takes more than 1,000,000 steps to check against the JSON schema")

func (s *schema) validate(body []byte, steps int) error {
	if !utf8.Valid(body) || !json.Valid(body) {
		return errors.New("body is not valid JSON")
	}
	d := decoder{Decoder: json.NewDecoder(bytes.NewReader(body))}
	d.UseNumber()
	document, err := d.value(0)
	if err != nil {
		return err
	}
	c := counter{schema: s, left: int64(steps)}
	switch {
	case !c.add(s.root, document, 0):
		return errTooComplex
	case int64(steps)-c.left <= maxDetailedSteps:
	case s.negations[s.root].Validate(document) == nil:
		return errors.New("body does not match the JSON schema")
	default:
		return nil
	}
	var violation *jsonschema.ValidationError
	if err := s.root.Validate(document); !errors.As(err, &violation) {
		return err
	}
	// The validator returns a tree of errors. Report only one leaf: the whole tree can be huge, and its root would
	// reveal the path of the schema file.
	for len(violation.Causes) > 0 {
		violation = violation.Causes[0]
	}
	return fmt.Errorf("body does not match the JSON schema: %.300s", violation.Error())
}

// decoder decodes well-formed JSON, enforcing the limits above. It also rejects objects with duplicate keys, because
// JSON parsers disagree on which duplicate to use. The validator could otherwise check one value while a consumer reads
// the other.
type decoder struct {
	*json.Decoder
	values int // decoded so far
}

func (d *decoder) value(depth int) (any, error) {
	d.values++
	if d.values > maxValues || depth > maxDepth {
		return nil, fmt.Errorf("body exceeds %d JSON values or %d levels of nesting", maxValues, maxDepth)
	}
	token, err := d.Token()
	switch token {
	case json.Delim('{'):
		return d.object(depth + 1)
	case json.Delim('['):
		return d.array(depth + 1)
	}
	if n, ok := token.(json.Number); ok {
		_, exponent, _ := strings.Cut(strings.ToLower(string(n)), "e")
		if len(n) > maxNumberBytes || len(strings.TrimLeft(exponent, "+-0")) > maxExponentDigits {
			return nil, fmt.Errorf("body has a number with too many digits: %.20s", n)
		}
	}
	return token, err
}

func (d *decoder) object(depth int) (any, error) {
	members := map[string]any{}
	for {
		token, err := d.Token()
		key, ok := token.(string)
		if !ok { // the closing brace
			return members, err
		}
		if _, duplicate := members[key]; duplicate {
			return nil, fmt.Errorf("body has a duplicate key %.20q", key)
		}
		if members[key], err = d.value(depth); err != nil {
			return nil, err
		}
	}
}

func (d *decoder) array(depth int) (any, error) {
	items := []any{}
	for d.More() {
		item, err := d.value(depth)
		if err != nil {
			return nil, err
		}
		items = append(items, item)
	}
	_, err := d.Token() // the closing bracket
	return items, err
}
