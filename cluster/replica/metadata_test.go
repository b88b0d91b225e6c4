package replica

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/leasemq/broker/cluster/internal/recovery"
	"github.com/leasemq/broker/core/change"
)

// savedMetadata saves the metadata of a log member. The results are the directory, the metadata and the file's contents.
func savedMetadata(t *testing.T) (dir string, md *metadata, contents []byte) {
	t.Helper()
	dir = t.TempDir()
	f, err := openMetadata(dir, "c", "a", 0, slog.Default())
	if err == nil {
		err = f.update(func(md *metadata) {
			md.Log = []recovery.LogMember{{Node: "a", LogAddr: "h:1"}, {Node: "b", LogAddr: "h:2"}, {Node: "w", LogAddr: "h:3", Witness: true}}
		})
	}
	if err == nil {
		contents, err = os.ReadFile(filepath.Join(dir, metadataName))
	}
	if err != nil {
		t.Fatal(err)
	}
	return dir, f.get(), contents
}

// setMetadataFile replaces a file, or deletes it if contents is nil.
func setMetadataFile(t *testing.T, dir, name string, contents []byte) {
	t.Helper()
	err := os.RemoveAll(filepath.Join(dir, name))
	if err == nil && contents != nil {
		err = os.WriteFile(filepath.Join(dir, name), contents, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestEveryMetadataFlipAndTruncationIsDetected(t *testing.T) {
	dir, _, intact := savedMetadata(t)
	for i := range intact {
		variants := [][]byte{intact[:i]}
		for bit := range 8 {
			flipped := bytes.Clone(intact)
			flipped[i] ^= 1 << bit
			variants = append(variants, flipped)
		}
		for _, damaged := range variants {
			setMetadataFile(t, dir, metadataName, damaged)
			if _, err := readMetadataFile(filepath.Join(dir, metadataName)); !errors.Is(err, change.ErrCorrupt) {
				t.Fatalf("reading %q returned %v, want ErrCorrupt", damaged, err)
			}
		}
	}
}

func TestMetadataIsRepairedOrRefused(t *testing.T) {
	dir, want, intact := savedMetadata(t)
	quiet := slog.New(slog.DiscardHandler)
	for _, name := range []string{metadataName, metadataCopyName} {
		for _, damaged := range [][]byte{nil, {}, bytes.Replace(intact, []byte("h:2"), []byte("h:3"), 1)} {
			setMetadataFile(t, dir, name, damaged)
			if f, err := openMetadata(dir, "c", "a", 0, quiet); err != nil || !reflect.DeepEqual(f.get(), want) {
				t.Fatalf("with %s damaged to contain %q, the metadata was not recovered (error %v)", name, damaged, err)
			}
			if got, err := os.ReadFile(filepath.Join(dir, name)); !bytes.Equal(got, intact) {
				t.Errorf("%s was not rewritten: %q, %v", name, got, err)
			}
		}
	}
	setMetadataFile(t, dir, metadataName, intact[:50])
	setMetadataFile(t, dir, metadataCopyName, nil)
	if _, err := openMetadata(dir, "c", "a", 0, quiet); err == nil || !strings.Contains(err.Error(), "remove them and restart") {
		t.Errorf("with no intact metadata file, openMetadata returned %v, want advice to remove the files and restart", err)
	}
	setMetadataFile(t, dir, metadataName, nil)
	if err := os.MkdirAll(filepath.Join(dir, logDir, "jetstream"), 0o700); err != nil {
		t.Fatal(err)
	}
	if CheckStandalone(dir) == nil {
		t.Error("CheckStandalone accepted a cluster directory that has lost its metadata")
	}
	if _, err := openMetadata(dir, "c", "a", 0, quiet); err != nil {
		t.Errorf("openMetadata still fails after the damaged files were removed: %v", err)
	}
}
