package message

import (
	"errors"
	"fmt"
	"slices"
	"strings"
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

// CheckPath returns an error that wraps ErrInvalidPath unless every protocol can send the path as a label.
func CheckPath(path string) error {
	if len(path) > MaxPathBytes || strings.ContainsFunc(path, func(r rune) bool { return r < ' ' || r > '~' }) {
		return fmt.Errorf("%w %.100q: use at most %d printable ASCII characters", ErrInvalidPath, path, MaxPathBytes)
	}
	return nil
}

// SetPath replaces the value of PathAttribute. An empty path removes it. It returns the error of [CheckPath].
func (m *Message) SetPath(path string) error {
	if err := CheckPath(path); err != nil {
		return err
	}
	if slices.ContainsFunc(m.Attributes, isPath) {
		m.Attributes = slices.DeleteFunc(slices.Clone(m.Attributes), isPath)
	}
	if path != "" {
		m.Attributes = append(slices.Clip(m.Attributes), Attribute{
			Kind:  AttributeSystem,
			Name:  PathAttribute,
			Value: []byte(path),
		})
	}
	return nil
}
