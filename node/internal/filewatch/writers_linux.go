package filewatch

import (
	"encoding/binary"
	"maps"
	"time"

	"golang.org/x/sys/unix"
)

// maxWritePause limits the wait for a writer. A program may keep its file open, and truncate(2) has none to close.
const maxWritePause = 30 * time.Second

// writers finds the files that a program has changed but not closed yet, which package fsnotify does not report.
type writers struct {
	inotify int
	changed map[int]time.Time // the last write by watch descriptor; nil until inotify is open
}

// unfinished returns the paths that are being written. It sees only the writes since an earlier call with the same file.
func (w *writers) unfinished(paths []string) map[string]bool {
	if len(paths) == 0 {
		return nil
	}
	if w.changed == nil {
		fd, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
		if err != nil {
			return nil // only settleTime applies
		}
		w.inotify = fd
		w.changed = map[int]time.Time{}
	}
	w.readEvents()
	maps.DeleteFunc(w.changed, func(_ int, at time.Time) bool { return time.Since(at) > maxWritePause })
	found := map[string]bool{}
	for _, path := range paths {
		// A file that is already watched keeps its descriptor. The watch ends when the file is deleted.
		if watch, err := unix.InotifyAddWatch(w.inotify, path, unix.IN_MODIFY|unix.IN_CLOSE_WRITE); err == nil {
			_, found[path] = w.changed[watch]
		}
	}
	return found
}

func (w *writers) readEvents() {
	var buffer [4096]byte
	for {
		n, _ := unix.Read(w.inotify, buffer[:]) // fails when no event is left
		if n <= 0 {
			return
		}
		for rest := buffer[:n]; len(rest) > 0; {
			var e unix.InotifyEvent
			_, _ = binary.Decode(rest, binary.NativeEndian, &e) // the kernel returns whole events
			rest = rest[unix.SizeofInotifyEvent+e.Len:]
			if e.Mask&unix.IN_MODIFY != 0 {
				w.changed[int(e.Wd)] = time.Now()
			} else {
				delete(w.changed, int(e.Wd))
			}
		}
	}
}

func (w *writers) close() {
	if w.changed != nil {
		_ = unix.Close(w.inotify)
	}
}
