package archive

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func sample(t testing.TB) []byte {
	dir := t.TempDir()
	for name, text := range map[string]string{"000004.sst": strings.Repeat("x", 513), "marker.manifest.000001.MANIFEST-000001": "", "LOCK": ""} {
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	files, err := List(dir)
	must(t, err)
	var b bytes.Buffer
	must(t, files.Write(&b))
	if int64(b.Len()) != files.Size {
		t.Fatalf("wrote %d bytes, but announced %d", b.Len(), files.Size)
	}
	return b.Bytes()
}

// sealed returns an archive of empty entries, with a correct hash.
func sealed(t testing.TB, headers ...tar.Header) []byte {
	var b bytes.Buffer
	sum := sha256.New()
	for _, h := range append(headers, tar.Header{Name: sumName, Size: 65}) {
		must(t, tar.NewWriter(io.MultiWriter(&b, sum)).WriteHeader(&h))
	}
	return append(b.Bytes(), trailer(sum)...)
}

func TestStandardTarReadsAnArchive(t *testing.T) {
	r := tar.NewReader(bytes.NewReader(sample(t)))
	for _, want := range []string{"000004.sst", "marker.manifest.000001.MANIFEST-000001", sumName} {
		if h, err := r.Next(); err != nil || h.Name != want {
			t.Fatalf("entry %+v (error %v), want %s", h, err, want)
		}
	}
	if _, err := r.Next(); err != io.EOF {
		t.Errorf("after the last entry: %v, want EOF", err)
	}
}

func TestChangedOrMissingBytesAreRefused(t *testing.T) {
	good := sample(t)
	must(t, Check(bytes.NewReader(good)))
	if err := Check(bytes.NewReader(append(bytes.Clone(good), 0))); !errors.Is(err, ErrInvalid) {
		t.Errorf("with an extra byte: %v, want ErrInvalid", err)
	}
	for i := 0; i < len(good); i += 3 {
		flipped := bytes.Clone(good)
		flipped[i] ^= 1 << (i % 8)
		for name, b := range map[string][]byte{"flipped": flipped, "truncated": good[:i]} {
			if err := Check(bytes.NewReader(b)); !errors.Is(err, ErrInvalid) {
				t.Fatalf("%s at byte %d: %v, want ErrInvalid", name, i, err)
			}
		}
	}
}

func malicious() map[string][]tar.Header {
	return map[string][]tar.Header{
		"parent directory": {{Name: "../1.sst"}},
		"absolute path":    {{Name: "/1.sst"}},
		"subdirectory":     {{Name: "marker.a/../../1.sst"}},
		"other file":       {{Name: "cluster.json"}},
		"symbolic link":    {{Name: "1.sst", Typeflag: tar.TypeSymlink, Linkname: "../outside"}},
		"hard link":        {{Name: "1.sst", Typeflag: tar.TypeLink, Linkname: "../outside"}},
		"directory":        {{Name: "1.sst", Typeflag: tar.TypeDir}},
		"named pipe":       {{Name: "1.sst", Typeflag: tar.TypeFifo}},
		"duplicate":        {{Name: "1.sst"}, {Name: "1.sst"}},
		"extended header":  {{Name: "1.sst", PAXRecords: map[string]string{"comment": "x"}}},
		"large size":       {{Name: "1.sst", Size: 1 << 32}},
		"huge size":        {{Name: "1.sst", Size: 1 << 62}},
	}
}

func TestMaliciousEntriesAreRefused(t *testing.T) {
	must(t, Check(bytes.NewReader(sealed(t, tar.Header{Name: "1.sst"}))))
	for name, headers := range malicious() {
		if err := Extract(bytes.NewReader(sealed(t, headers...)), t.TempDir()); !errors.Is(err, ErrInvalid) {
			t.Errorf("%s: %v, want ErrInvalid", name, err)
		}
	}
}

// FuzzRead checks that the reader yields only plain file names, and no more bytes than it was given.
func FuzzRead(f *testing.F) {
	f.Add(sample(f))
	for _, headers := range malicious() {
		f.Add(sealed(f, headers...))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		left := int64(len(b))
		err := read(bytes.NewReader(b), func(name string, contents io.Reader) error {
			n, err := io.Copy(io.Discard, io.LimitReader(contents, left+1))
			left -= n
			if left < 0 || !filepath.IsLocal(name) || filepath.Base(name) != name {
				t.Fatalf("entry %q has %d bytes in an archive of %d", name, n, len(b))
			}
			return err
		})
		if err != nil && !errors.Is(err, ErrInvalid) {
			t.Errorf("error %v, want ErrInvalid", err)
		}
	})
}
