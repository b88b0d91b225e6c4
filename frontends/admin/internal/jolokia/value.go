package jolokia

import (
	"bytes"
	"encoding/json"
	"io"
	"strconv"
)

// A value is one of these types, or anything that encoding/json can encode. They compute their content only when it is
// written, so that a response about all queues is never in memory.
type (
	object func(yield func(key string, value any) error) error
	list   func(yield func(value any) error) error
)

// bufferBytes is how much of a response is held back, so that an error can still replace it.
const bufferBytes = 256 << 10

// encoder writes values as JSON.
type encoder struct {
	w       io.Writer
	buf     bytes.Buffer
	flushes int
	options options // of the current request
	objects uint64  // values written for that request
}

func (e *encoder) flush() error {
	e.flushes++
	_, err := e.buf.WriteTo(e.w)
	return err
}

// plain writes a prefix and a value that needs no computation.
func (e *encoder) plain(prefix string, v any) {
	e.buf.WriteString(prefix)
	out := json.NewEncoder(&e.buf)
	out.SetEscapeHTML(false)
	_ = out.Encode(v)               // fails only for types that this package does not use
	e.buf.Truncate(e.buf.Len() - 1) // the newline
}

// value writes the part of v that the path selects, or null if there is none.
func (e *encoder) value(v any, path string) error {
	switch v := v.(type) {
	case object:
		return e.collection(v, "{}", path)
	case list:
		return e.collection(v.indexed, "[]", path)
	}
	e.objects++
	long, isLong := v.(int64)
	switch {
	case path != "":
		v = nil
	case e.options.maxObjects > 0 && e.objects > e.options.maxObjects:
		v = "[Object limit exceeded]"
	case isLong && e.options.longAsString:
		v = strconv.FormatInt(long, 10)
	}
	e.plain("", v)
	if e.buf.Len() > bufferBytes {
		return e.flush()
	}
	return nil
}

func (e *encoder) collection(each object, brackets, path string) error {
	step, rest := cutPath(path)
	if step != "" && step != "*" {
		return e.element(each, step, rest)
	}
	e.buf.WriteByte(brackets[0])
	var n uint64
	err := each(func(key string, v any) error {
		if n > 0 && n == e.options.maxCollectionSize {
			return nil
		}
		if n > 0 {
			e.buf.WriteByte(',')
		}
		n++
		if brackets == "{}" {
			e.plain("", key)
			e.buf.WriteByte(':')
		}
		return e.value(v, rest)
	})
	e.buf.WriteByte(brackets[1])
	return err
}

func (e *encoder) element(each object, wanted, path string) error {
	var found any
	err := each(func(key string, v any) error {
		if key == wanted {
			found = v
		}
		return nil
	})
	if err != nil {
		return err
	}
	return e.value(found, path)
}

// indexed is the list as an object whose keys are the indexes.
func (l list) indexed(yield func(string, any) error) error {
	i := -1
	return l(func(v any) error {
		i++
		return yield(strconv.Itoa(i), v)
	})
}
