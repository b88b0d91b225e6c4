package dirlock

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
)

// ErrFileSystem means that a directory's file system does not guarantee a single writer.
var ErrFileSystem = errors.New("unsupported file system")

// CheckFileSystem returns an error that wraps ErrFileSystem unless brokers can safely share the directory. If the directory
// does not exist, it checks the file system in which it would be created.
func CheckFileSystem(path string) error {
	f, err := openNearest(path)
	if err != nil {
		return err
	}
	defer f.Close()
	m, err := mountOf(f)
	if err != nil {
		err = fmt.Errorf("cannot determine whether a broker that loses its lock can still write: %w", err)
	} else if err = m.check(); err == nil {
		return nil
	}
	return fmt.Errorf("%w at %s: %w; "+
		"use a local file system such as ext4 or XFS, GFS2 with lock_dlm, or a replicated pair, "+
		"which needs no shared storage ('broker init --cluster', docs/deploy/cluster.md)", ErrFileSystem, path, err)
}

// RefuseNetwork returns an error that wraps ErrFileSystem if the directory is, or would be created, on a known network
// file system. It accepts a file system that it cannot identify.
func RefuseNetwork(path string) error {
	f, err := openNearest(path)
	if err != nil {
		return nil
	}
	defer f.Close()
	m, err := mountOf(f)
	if err != nil || !m.network() {
		return nil
	}
	return fmt.Errorf("%w at %s: %w; "+
		"stop the broker and move the directory to a local disk or a block volume, such as EBS instead of EFS; "+
		"to survive the loss of a host, use a cluster (docs/deploy/cluster.md)", ErrFileSystem, path, m.check())
}

// openNearest opens path, or its nearest ancestor that exists.
func openNearest(path string) (*os.File, error) {
	f, err := os.Open(path)
	for errors.Is(err, fs.ErrNotExist) && path != filepath.Dir(path) {
		path = filepath.Dir(path)
		f, err = os.Open(path)
	}
	return f, err
}

// mount describes a mounted file system.
type mount struct {
	kind    string
	options []string // of the superblock
}

// network reports whether a server can give the lock of an unresponsive host to another one, while the first can still
// write. The list omits the file systems with which a desktop shares folders with its containers, such as virtiofs, 9p
// and other kinds of FUSE.
func (m mount) network() bool {
	switch m.kind {
	case "nfs", "nfs4", "cifs", "smb3", "smbfs", "ceph", "fuse.ceph-fuse", "fuse.glusterfs", "lustre":
		return true
	}
	return false
}

// check returns the reason why brokers cannot share a directory on m, or nil.
func (m mount) check() error {
	switch m.kind {
	case "ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "bcachefs", "tmpfs", "apfs", "hfs":
		return nil // one kernel owns both the lock and the files
	case "gfs2":
		// The kernel lists lockproto only if the mount command gave it. However, it adds localflocks to every mount that uses
		// lock_nolock, and lock_dlm is the only other protocol (gfs2_lm_mount and gfs2_show_options).
		if slices.Contains(m.options, "localflocks") || slices.Contains(m.options, "lockproto=lock_nolock") {
			return errors.New("gfs2 with localflocks or lock_nolock has no cluster-wide locks, " +
				"so brokers on two hosts could both write")
		}
		return nil
	case "overlay":
		return errors.New("a lock on overlay does not cover the underlying directory, " +
			"so two brokers could both write (in a container, mount a volume)")
	}
	return fmt.Errorf("on %s, a broker that loses its lock may still be able to write, which would corrupt the store",
		m.kind)
}
