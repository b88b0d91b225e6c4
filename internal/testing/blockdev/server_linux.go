package blockdev

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// server is the state of the child process.
//
// It leaves all access to the device to commands such as mount. If one of its own threads waited for the device when the
// process was killed, that thread would wait forever.
type server struct {
	dir, loop, fileSystem string
	image                 *image
	mounted               bool
	undo                  []func() error // One function for each completed step of create.
}

// serve handles requests until its input ends, which it also does if the parent dies. Then it removes the device.
func serve(in io.Reader, out io.Writer) error {
	// Signals for the parent's process group must not take the device away from programs that are still shutting down.
	signal.Ignore(unix.SIGINT, unix.SIGTERM, unix.SIGHUP, unix.SIGPIPE)
	if _, err := unix.Setsid(); err != nil {
		return err
	}
	// Each waiting request blocks a thread, and the runtime can take milliseconds to reassign that thread's processor.
	runtime.GOMAXPROCS(2 * cloudLanes)
	var s server
	for requests := json.NewDecoder(in); ; {
		var r request
		if requests.Decode(&r) != nil {
			return s.remove()
		}
		var failure string
		if err := s.handle(r); err != nil {
			failure = err.Error()
		}
		_ = json.NewEncoder(out).Encode(failure) // Fails only if the parent has died.
	}
}

func (s *server) handle(r request) error {
	switch r.Operation {
	case opMount:
		return s.create(r.Dir, r.Config)
	case opSetLatency:
		s.image.latency.Store(int64(r.Config.Latency))
	}
	return nil
}

func (s *server) create(dir string, config Config) error {
	s.dir = dir
	s.fileSystem = cmp.Or(config.FileSystem, "ext4")
	if err := s.attach(config.Kind); err != nil {
		return err
	}
	// The kernel keeps this setting when the loop device is detached, so it must be restored for the next user.
	if cache := filepath.Join("/sys/block", filepath.Base(s.loop), "queue/write_cache"); config.Kind == Cloud {
		if err := os.WriteFile(cache, []byte("write through"), 0); err != nil {
			return err
		}
		s.undo = append(s.undo, func() error { return os.WriteFile(cache, []byte("write back"), 0) })
	}
	options := []string{"-q", "-E", "nodiscard,lazy_itable_init,lazy_journal_init", s.loop}
	if s.fileSystem == "xfs" {
		options = []string{"-q", "-K", s.loop}
	}
	if err := command("mkfs."+s.fileSystem, options...); err != nil {
		return err
	}
	if err := s.mount(); err != nil {
		return err
	}
	// Some programs accept only an empty directory.
	if err := command("rm", "-df", filepath.Join(dir, "lost+found")); err != nil {
		return err
	}
	s.image.latency.Store(int64(config.Latency))
	return nil
}

// attach creates the image and its loop device.
func (s *server) attach(kind Kind) error {
	dir, err := os.MkdirTemp("", "blockdev-")
	if err != nil {
		return err
	}
	defer os.Remove(dir)
	if s.image, err = mountImage(dir, kind); err != nil {
		return err
	}
	// The loop device keeps the image open, so its mount can go at once. It ends when the loop device is released.
	defer unix.Unmount(dir, unix.MNT_DETACH)
	s.undo = append(s.undo, func() error {
		const patience = 20 * time.Second // Enough to write the file system's cached data.
		select {
		case <-s.image.released:
			return nil
		case <-time.After(patience):
			return fmt.Errorf("%s is still in use; the kernel releases %s when its last file is closed", s.dir, s.loop)
		}
	})
	losetup := exec.Command("losetup", "--find", "--show", "--direct-io=on", filepath.Join(dir, imageName))
	losetup.Stderr = os.Stderr
	loop, err := losetup.Output()
	if err != nil {
		return fmt.Errorf("losetup: %w", err)
	}
	s.loop = string(bytes.TrimSpace(loop))
	s.undo = append(s.undo, func() error { return command("losetup", "--detach", s.loop) })
	return nil
}

func (s *server) mount() error {
	options := "defaults"
	if s.fileSystem == "ext4" {
		options = "noinit_itable" // Otherwise the kernel writes inode tables in the background.
	}
	err := command("mount", "-t", s.fileSystem, "-o", options, s.loop, s.dir)
	s.mounted = err == nil
	return err
}

func (s *server) remove() (err error) {
	if s.mounted {
		s.image.latency.Store(0)
		err = command("umount", "--lazy", s.dir)
	}
	for _, undo := range slices.Backward(s.undo) {
		err = errors.Join(err, undo())
	}
	return err
}

func command(name string, args ...string) error {
	if output, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", name, err, bytes.TrimSpace(output))
	}
	return nil
}
