package jsonschema

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/santhosh-tekuri/jsonschema/v6"
)

// Limits on a body. The validator recurses, keeps an error for every failing value and compares numbers with
// arbitrary precision, so a short input such as 1e999999 would otherwise be expensive.
const (
	maxDepth          = 64
	maxValues         = 100_000
	maxNumberBytes    = 100
	maxExponentDigits = 3
)

// validate returns an error that describes one way in which body violates the schema.
func (p *Plugin) validate(schema *jsonschema.Schema, body []byte) error {
	p.slots <- struct{}{}
	defer func() { <-p.slots }()
	if !utf8.Valid(body) || !json.Valid(body) {
		return errors.New("body is not valid JSON")
	}
	d := decoder{Decoder: json.NewDecoder(bytes.NewReader(body))}
	d.UseNumber()
	document, err := d.value(0)
	if err != nil {
		return err
	}
	var violation *jsonschema.ValidationError
	if err := schema.Validate(document); !errors.As(err, &violation) {
		return err
	}
	// The full error tree can be huge, and its root reveals the path of the schema file.
	for len(violation.Causes) > 0 {
		violation = violation.Causes[0]
	}
	return fmt.Errorf("body does not match the JSON schema: %.300s", violation.Error())
}

// decoder decodes well-formed JSON within the limits. It also rejects duplicate keys, because a consumer might
// use a different value than the one that was validated.
type decoder struct {
	*json.Decoder
	values int // decoded so far
}

func (d *decoder) value(depth int) (any, error) {
	if d.values++; d.values > maxValues || depth > maxDepth {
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
