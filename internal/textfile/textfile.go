// Package textfile reads the text that users supply, in files and on standard input.
//
// Text is UTF-8, unless a byte order mark announces UTF-16. No other encoding is guessed. Invalid UTF-8 is passed on
// unchanged, because only the parser can tell a value, which it must refuse, from a comment.
package textfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// MaxBytes is the limit for a format that has none of its own. It only stops a file that was named by mistake.
const MaxBytes = 256 << 20

// BOM is the byte order mark, as UTF-8.
const BOM = "\ufeff"

// ErrNUL reports a character that no text contains, but that UTF-16 has in each ASCII character if it is read as UTF-8.
var ErrNUL = errors.New("contains a NUL byte, so it is binary, or UTF-16 without a byte order mark; save it as UTF-8")

// ErrInvalidUTF8 is what a parser reports for a value in another encoding, such as Windows-1252.
var ErrInvalidUTF8 = errors.New("invalid UTF-8; save the file as UTF-8")

// Decode returns a reader of the text in r, as UTF-8 without the leading byte order mark.
func Decode(r io.Reader) io.Reader { return decode(r, transform.Nop) }

func decode(r io.Reader, unmarked transform.Transformer) io.Reader {
	return transform.NewReader(r, unicode.BOMOverride(unmarked))
}

// NewReader is like [Decode], but reading fails with [ErrNUL] when it reaches a NUL.
func NewReader(r io.Reader) io.Reader { return &reader{decoded: Decode(r)} }

// NewLatin1Reader is like [NewReader] for a format in which text without a byte order mark is ISO-8859-1.
func NewLatin1Reader(r io.Reader) io.Reader {
	return &reader{decoded: decode(r, charmap.ISO8859_1.NewDecoder())}
}

type reader struct {
	decoded io.Reader
	atNUL   bool
}

func (r *reader) Read(p []byte) (int, error) {
	if r.atNUL {
		return 0, ErrNUL
	}
	n, err := r.decoded.Read(p)
	if i := bytes.IndexByte(p[:n], 0); i >= 0 {
		r.atNUL = true
		return i, nil
	}
	return n, err
}

// ReadAll returns the text in r, with the line ends of [NormalizeLines]. It fails if there are more than limit bytes.
func ReadAll(r io.Reader, limit int64) ([]byte, error) {
	text, err := io.ReadAll(io.LimitReader(NewReader(r), limit+1))
	if err != nil {
		return nil, err
	}
	if int64(len(text)) > limit {
		return nil, fmt.Errorf("larger than %d bytes", limit)
	}
	return NormalizeLines(text), nil
}

// Read is [ReadAll] for the file at path, which can also be a pipe. Its errors name the file.
func Read(path string, limit int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	text, err := ReadAll(f, limit)
	if _, named := errors.AsType[*os.PathError](err); err != nil && !named {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return text, err
}

// ReadUTF8 is like [Read] for a format without comments, so it refuses invalid UTF-8 anywhere.
func ReadUTF8(path string, limit int64) ([]byte, error) {
	text, err := Read(path, limit)
	if err != nil {
		return nil, err
	}
	if err := CheckUTF8(text); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return text, nil
}

// CheckUTF8 returns [ErrInvalidUTF8] with the number of the first line that is not valid, or nil.
func CheckUTF8(text []byte) error {
	number := 0
	for line := range bytes.Lines(text) {
		number++
		if !utf8.Valid(line) {
			return fmt.Errorf("line %d: %w", number, ErrInvalidUTF8)
		}
	}
	return nil
}

// NormalizeLines replaces CRLF and CR with LF. It also drops a byte order mark after a line end, which is where
// concatenating files puts it.
func NormalizeLines(text []byte) []byte {
	for _, end := range []string{"\r\n", "\r", "\n" + BOM} {
		if bytes.Contains(text, []byte(end)) { // avoids a copy
			text = bytes.ReplaceAll(text, []byte(end), []byte("\n"))
		}
	}
	return text
}
