package textfile

import (
	"bufio"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
)

func TestScanLinesAcceptsEveryLineEnd(t *testing.T) {
	for text, want := range map[string][]string{
		"":               nil,
		"a":              {"a"},
		"\r":             {""},
		"a\rb\r":         {"a", "b"},
		"a\r\nb\r\n":     {"a", "b"},
		"a\n\nb\r\rc\nd": {"a", "", "b", "", "c", "d"},
	} {
		for _, r := range []io.Reader{strings.NewReader(text), iotest.OneByteReader(strings.NewReader(text))} {
			scanner := bufio.NewScanner(r)
			scanner.Split(ScanLines())
			var got []string
			for scanner.Scan() {
				got = append(got, scanner.Text())
			}
			if !slices.Equal(got, want) {
				t.Errorf("%q gives %q, want %q", text, got, want)
			}
		}
	}
}
