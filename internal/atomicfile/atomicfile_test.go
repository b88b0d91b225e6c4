//go:build unix

package atomicfile

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

func TestConcurrentEditsThroughASymbolicLink(t *testing.T) {
	dir := t.TempDir()
	target, link := filepath.Join(dir, "target"), filepath.Join(dir, "link")
	if err := errors.Join(os.WriteFile(target, nil, 0o600), os.Chmod(target, 0o640), os.Symlink("target", link)); err != nil {
		t.Fatal(err)
	}
	const edits = 4
	var editors sync.WaitGroup
	for range edits {
		editors.Go(func() {
			if err := Edit(t.Context(), link, func(old []byte) ([]byte, error) { return append(old, 'x'), nil }); err != nil {
				t.Error(err)
			}
		})
	}
	editors.Wait()
	refused := errors.New("refused")
	if err := Edit(t.Context(), link, func([]byte) ([]byte, error) { return nil, refused }); !errors.Is(err, refused) {
		t.Errorf("Edit = %v, want the callback's error", err)
	}
	if text, err := os.ReadFile(target); string(text) != strings.Repeat("x", edits) {
		t.Errorf("the file contains %q (error %v), want %d edits", text, err, edits)
	}
	if info, err := os.Stat(target); err != nil || info.Mode() != 0o640 {
		t.Errorf("the file is %v (error %v), want mode 0640", info, err)
	}
	if entries, err := os.ReadDir(dir); err != nil || len(entries) != 2 || entries[0].Type() != os.ModeSymlink {
		t.Errorf("the directory holds %v (error %v), want only the link and its target", entries, err)
	}
}
