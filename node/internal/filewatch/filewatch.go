// Package filewatch detects changes to the contents of a few files.
//
// Notifications from the operating system are only hints to look at the files again. That one rule covers writes in
// place, editors that rename a new file over the old one, and Kubernetes, which swaps a symbolic link named "..data".
// A slow poll covers the changes that produce no notification, as on NFS or in a file that is mounted into a container.
package filewatch

import (
	"context"
	"crypto/sha256"
	"io"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/fsnotify/fsnotify"

	"github.com/leasemq/broker/internal/wait"
)

const (
	settleTime   = 200 * time.Millisecond // how long a file must stay the same before it is reported
	pollInterval = 5 * time.Second
)

// Sum identifies the contents of a file. The zero value stands for a file that is missing or cannot be read.
type Sum struct {
	hash  [sha256.Size]byte
	Empty bool
	// CutShort means that a text file looks like the result of a failed write: it ends in the middle of a line, at the end of
	// a block. A missing final newline alone proves nothing, because many editors write none.
	CutShort bool
}

// blockSize divides the lengths at which a full disk or the death of a buffered writer ends a file.
const blockSize = 4096

// Read returns the sums of the files by path. It omits pipes and devices, because reading them could block.
func Read(paths []string) map[string]Sum {
	sums := make(map[string]Sum, len(paths))
	for _, path := range paths {
		if info, err := os.Stat(path); err != nil || info.Mode().IsRegular() {
			sums[path] = sum(path)
		}
	}
	return sums
}

func sum(path string) Sum {
	f, err := os.Open(path)
	if err != nil {
		return Sum{}
	}
	defer f.Close()
	hash := sha256.New()
	size, err := io.Copy(hash, f)
	if err != nil {
		return Sum{}
	}
	var last [1]byte
	n, _ := f.ReadAt(last[:], size-1) // fails if the file is empty
	return Sum{
		hash:     [sha256.Size]byte(hash.Sum(nil)),
		Empty:    size == 0,
		CutShort: n == 1 && last[0] != '\n' && size%blockSize == 0,
	}
}

// Run watches the files that the paths function currently lists, until ctx is canceled. Whenever they may have changed,
// it calls report with the sums of those that are empty or no longer being written.
// The callback must not modify the map.
func Run(ctx context.Context, log *slog.Logger, paths func() []string, report func(map[string]Sum)) {
	w := watcher{log: log}
	defer w.close()
	var open writers
	defer open.close()
	var previous map[string]Sum
	timer := time.NewTimer(0)
	settling := true
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
			list := paths()
			w.watch(list)
			current := Read(list)
			settled := maps.Clone(current)
			unfinished := open.unfinished(list)
			maps.DeleteFunc(settled, func(path string, s Sum) bool {
				old, ok := previous[path]
				partlyWritten := unfinished[path] && !s.Empty
				return !ok || old != s || partlyWritten
			})
			report(settled)
			previous = current
			settling = len(settled) < len(current)
			if settling {
				timer.Reset(settleTime)
			} else {
				timer.Reset(wait.UntilTick(pollInterval))
			}
			continue
		case e := <-w.events:
			if name := filepath.Base(e.Name); !w.names[name] && !strings.HasPrefix(name, "..") {
				continue // another file in the same directory, such as a log
			}
		case <-w.errors: // notifications were lost
		}
		if !settling {
			settling = true
			timer.Reset(settleTime)
		}
	}
}

// watcher receives notifications for the directories of the files. A watch on a file itself would end when the file is
// replaced.
type watcher struct {
	log    *slog.Logger
	notify *fsnotify.Watcher // nil until there is a file to watch
	failed bool              // notifications are unavailable
	events <-chan fsnotify.Event
	errors <-chan error
	names  map[string]bool // base names of the files and of the targets of symbolic links
}

// watch adds the directories that hold the files. The operating system ends the watch of a deleted directory.
func (w *watcher) watch(paths []string) {
	if w.notify == nil && !w.failed && len(paths) > 0 {
		notify, err := fsnotify.NewWatcher()
		if err != nil {
			w.failed = true
			w.log.Warn("cannot watch files for changes; polling them instead", "interval", pollInterval, "error", err)
			return
		}
		w.notify = notify
		w.events = notify.Events
		w.errors = notify.Errors
	}
	if w.notify == nil {
		return
	}
	w.names = map[string]bool{}
	for _, path := range paths {
		target, err := filepath.EvalSymlinks(path)
		if err != nil {
			target = path
		}
		for _, name := range []string{path, target} {
			w.names[filepath.Base(name)] = true
			_ = w.notify.Add(filepath.Dir(name)) // the poll covers a directory that cannot be watched
		}
	}
}

func (w *watcher) close() {
	if w.notify != nil {
		_ = w.notify.Close()
	}
}
