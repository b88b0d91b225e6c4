package fsync

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// An fsync cannot be observed without tracing the process. The test watches for the step before it, which is opening
// the directory.
func TestMkdirAllSyncsParents(t *testing.T) {
	for _, c := range []struct{ existing, path string }{{"", "a"}, {"", "a/b/c"}, {"a", "a"}, {"a", "a/b"}} {
		root := t.TempDir()
		if err := os.MkdirAll(filepath.Join(root, c.existing), 0o700); err != nil {
			t.Fatal(err)
		}
		fd, err := syscall.InotifyInit1(syscall.IN_NONBLOCK)
		if err != nil {
			t.Fatal(err)
		}
		defer syscall.Close(fd)
		if _, err := syscall.InotifyAddWatch(fd, root, syscall.IN_OPEN); err != nil {
			t.Fatal(err)
		}
		if err := MkdirAll(filepath.Join(root, c.path)); err != nil {
			t.Fatal(err)
		}
		// An event for root has only a header. One for its subdirectory adds a name, padded to the same size.
		want := syscall.SizeofInotifyEvent
		if c.path != "a" {
			want *= 3
		}
		if n, err := syscall.Read(fd, make([]byte, 4096)); n != want {
			t.Errorf("%+v: read %d bytes of events, error %v; want %d", c, n, err, want)
		}
		if info, err := os.Stat(filepath.Join(root, c.path)); err != nil || !info.IsDir() {
			t.Errorf("%+v: no directory was created: %v", c, err)
		}
	}
}
