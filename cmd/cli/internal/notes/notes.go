// Package notes describes where a converted configuration differs from the original.
package notes

import "fmt"

// Kind classifies a Note.
type Kind string

// Kinds of notes.
const (
	NotNeeded    Kind = "not needed"    // left out, because LeaseMQ works without it
	NotSupported Kind = "not supported" // left out, although applications may depend on it
	Changed      Kind = "changed"       // converted, with a difference or a step that is left to the operator
)

// Note describes a part of the input that was not converted exactly. It never contains a password.
type Note struct {
	File string
	Line int
	Kind Kind
	Text string
}

// String formats the note as FILE:LINE: KIND: TEXT.
func (n Note) String() string { return fmt.Sprintf("%s:%d: %s: %s", n.File, n.Line, n.Kind, n.Text) }
