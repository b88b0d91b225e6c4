package textfile

import (
	"bytes"
	"encoding/pem"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
)

func TestReaderDecodesWhatArrivesByteByByte(t *testing.T) {
	for _, c := range []struct {
		saved, want string
		err         error
	}{
		{"", "", nil},
		{"a", "a", nil},
		{BOM + "Z\xfc\r\n", "Z\xfc\r\n", nil},
		{"\xff\xfeZ\x00\x3d\xd8\x00\xde", "Z😀", nil},
		{"\xfe\xff\x00Z\x00\xfc", "Zü", nil},
		{"a\nb\x00\n\x00", "a\nb", ErrNUL},            // PowerShell has appended to a UTF-8 file
		{"\xff\xfe\x00\x00a\x00\x00\x00", "", ErrNUL}, // UTF-32
	} {
		got, err := io.ReadAll(NewReader(iotest.OneByteReader(strings.NewReader(c.saved))))
		if string(got) != c.want || !errors.Is(err, c.err) {
			t.Errorf("%q reads as %q and %v, want %q and %v", c.saved, got, err, c.want, c.err)
		}
	}
}

func TestLimitCountsDecodedBytes(t *testing.T) {
	const saved = "\xff\xfea\x00b\x00"
	if _, err := ReadAll(strings.NewReader(saved), 2); err != nil {
		t.Error(err)
	}
	if text, err := ReadAll(strings.NewReader(saved), 1); err == nil {
		t.Errorf("read %q, want an error", text)
	}
}

func TestNoPEMBlockIsDropped(t *testing.T) {
	const block = "-----BEGIN CERTIFICATE-----\nYQ==\n-----END CERTIFICATE-----"
	for name, c := range map[string]struct{ text, problem string }{
		"byte order marks":     {BOM + block + "\r\n" + BOM + block, ""},
		"a mark after the end": {BOM + block + BOM + block, ""},
		"comments":             {"# Z\xfcrich\n" + block + "\n# -----BEGIN CERTIFICATE-----\n" + block, ""},
		"trailing spaces":      {strings.ReplaceAll(block+"\n"+block+"\n", "\n", " \t\n"), ""},
		"no line end":          {block + block, "line 1: "},
		"an indented block":    {block + "\n  " + block, "line 4: "},
		"an incomplete block":  {block[:30] + "\n" + block, "line 1: "},
		"an invalid character": {block + "\n" + strings.Replace(block, "YQ", "Y\xa0Q", 1), "line 4: "},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "ca.pem")
			if err := os.WriteFile(path, []byte(c.text), 0o600); err != nil {
				t.Fatal(err)
			}
			text, err := ReadPEM(path)
			if c.problem != "" {
				if err == nil || !strings.Contains(err.Error(), c.problem) {
					t.Errorf("error is %v, want one with %q", err, c.problem)
				}
				return
			}
			_, rest := pem.Decode(text)
			if second, rest := pem.Decode(rest); second == nil || len(bytes.TrimSpace(rest)) > 0 {
				t.Errorf("read %q and %v, want two blocks", text, err)
			}
		})
	}
}
