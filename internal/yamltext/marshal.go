package yamltext

import (
	"bytes"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"strings"

	"github.com/goccy/go-yaml"
)

// maxKeyBytes is the longest key that YAML allows without a preceding "?".
const maxKeyBytes = 1024

const indentStep = "  "

// Marshal returns the JSON form of v as a YAML document. Maps are sorted, and a [yaml.MapSlice] keeps its order.
func Marshal(v any) ([]byte, error) { return marshal(v, "") }

// MarshalIndented is like [Marshal], but also indents a list below its key, as is usual in a configuration file.
func MarshalIndented(v any) ([]byte, error) { return marshal(v, indentStep) }

func marshal(v any, listIndent string) ([]byte, error) {
	text, err := json.Marshal(v, json.Deterministic(true), json.WithMarshalers(json.MarshalToFunc(marshalOrdered)))
	if err != nil {
		return nil, err
	}
	w := writer{in: jsontext.NewDecoder(bytes.NewBuffer(text)), listIndent: listIndent}
	if err := w.value("", false); err != nil {
		return nil, err
	}
	return w.out.Bytes(), nil
}

func marshalOrdered(e *jsontext.Encoder, m yaml.MapSlice) error {
	if err := e.WriteToken(jsontext.BeginObject); err != nil {
		return err
	}
	for _, item := range m {
		if err := json.MarshalEncode(e, item.Key); err != nil {
			return err
		}
		if err := json.MarshalEncode(e, item.Value); err != nil {
			return err
		}
	}
	return e.WriteToken(jsontext.EndObject)
}

// writer converts JSON to YAML in block style.
type writer struct {
	in         *jsontext.Decoder
	out        bytes.Buffer
	listIndent string
}

// value converts the next value, and ends its last line. Lines after the first start with indent. The output so far ends
// with the colon of a key if afterKey is set, and otherwise where the value starts.
func (w *writer) value(indent string, afterKey bool) error {
	token, err := w.in.ReadToken()
	if err != nil {
		return err
	}
	kind := token.Kind()
	var text string
	switch kind {
	case '{', '[':
		if !w.atEnd() {
			return w.collection(kind, indent, afterKey)
		}
		end, err := w.in.ReadToken()
		if err != nil {
			return err
		}
		text = kind.String() + end.String()
	case '"':
		text = stringValue(token.String(), indent)
	case '0':
		text = token.String()
		if !strings.Contains(text, ".") {
			text = strings.Replace(text, "e", ".0e", 1) // in YAML 1.1, 1e+21 is a string
		}
	default:
		text = token.String()
	}
	if afterKey {
		w.out.WriteByte(' ')
	}
	w.out.WriteString(text)
	w.out.WriteByte('\n')
	return nil
}

func (w *writer) atEnd() bool {
	next := w.in.PeekKind()
	return next == '}' || next == ']'
}

// collection converts the rest of an object or array that is not empty.
func (w *writer) collection(kind jsontext.Kind, indent string, afterKey bool) error {
	if afterKey && kind == '[' {
		indent = strings.TrimPrefix(indent, indentStep) + w.listIndent
	}
	if afterKey {
		w.out.WriteString("\n" + indent)
	}
	for first := true; !w.atEnd(); first = false {
		if !first {
			w.out.WriteString(indent)
		}
		if kind == '[' {
			w.out.WriteString("- ")
		} else if err := w.key(indent); err != nil {
			return err
		}
		if err := w.value(indent+indentStep, kind == '{'); err != nil {
			return err
		}
	}
	_, err := w.in.ReadToken()
	return err
}

func (w *writer) key(indent string) error {
	name, err := w.in.ReadToken()
	if err != nil {
		return err
	}
	key := String(name.String())
	if len(key) > maxKeyBytes {
		key = "? " + key + "\n" + indent
	}
	w.out.WriteString(key + ":")
	return nil
}

// stringValue is like [String], but keeps the lines of a text readable if it can.
func stringValue(s, indent string) string {
	if indent == "" || !fitsBlock(s) {
		return String(s)
	}
	var b strings.Builder
	text, endsLine := strings.CutSuffix(s, "\n")
	b.WriteByte('|')
	if !endsLine {
		b.WriteByte('-')
	}
	for line := range strings.SplitSeq(text, "\n") {
		b.WriteByte('\n')
		if line != "" {
			b.WriteString(indent + line)
		}
	}
	return b.String()
}
