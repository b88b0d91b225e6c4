package message

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// PathAttribute names the system attribute that lists the bridge links that a message has crossed, separated by commas.
// No consumer receives it.
const PathAttribute = "bridge.path"

// MaxPathBytes limits the value of PathAttribute.
const MaxPathBytes = 8 << 10

// ErrInvalidPath reports a path that is too long, or that is not printable text.
var ErrInvalidPath = errors.New("invalid bridge path")

func isPath(a Attribute) bool { return a.Kind == AttributeSystem && a.Name == PathAttribute }

func findPath(attributes func(func(Attribute) bool)) string {
	for a := range attributes {
		if isPath(a) {
			return string(a.Value)
		}
	}
	return ""
}

// Path returns the value of PathAttribute, or "" if the message has none.
func (s *Stored) Path() string { return findPath(s.AttributeViews) }

// Path returns the value of PathAttribute, or "" if the message has none.
func (m *Message) Path() string { return findPath(slices.Values(m.Attributes)) }

// SetPath replaces the value of PathAttribute. An empty path removes it. Errors wrap ErrInvalidPath.
func (m *Message) SetPath(path string) error {
	if len(path) > MaxPathBytes || !utf8.ValidString(path) || strings.ContainsFunc(path, unicode.IsControl) {
		return fmt.Errorf("%w %.100q: use at most %d bytes of printable text", ErrInvalidPath, path, MaxPathBytes)
	}
	if slices.ContainsFunc(m.Attributes, isPath) {
		m.Attributes = slices.DeleteFunc(slices.Clone(m.Attributes), isPath)
	}
	if path != "" {
		m.Attributes = append(slices.Clip(m.Attributes), Attribute{Kind: AttributeSystem, Name: PathAttribute, Value: []byte(path)})
	}
	return nil
}
