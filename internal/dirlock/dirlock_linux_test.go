package dirlock

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestOnlyFileSystemsWithOneWriterAreAccepted(t *testing.T) {
	for described, reason := range map[string]string{
		"ext4 /dev/vda rw":                        "",
		"tmpfs  rw":                               "",
		"gfs2 /dev/dm-3 rw,rgrplvb":               "",
		"gfs2 /dev/dm-3 rw,lockproto=lock_dlm":    "",
		"gfs2 /dev/dm-3 rw,localflocks":           "no cluster-wide locks",
		"gfs2 /dev/dm-3 rw,lockproto=lock_nolock": "no cluster-wide locks",
		"overlay overlay rw,upperdir=/u":          "mount a volume",
		"nfs4 nas:/mq rw,hard":                    "on nfs4, a broker that loses its lock",
		"cifs //nas/mq rw":                        "loses its lock",
		"fuse.ext4 ext4 rw":                       "loses its lock",
		"9p host rw":                              "loses its lock",
		"virtiofs host rw":                        "loses its lock",
		"ceph 10.0.0.1:/ rw":                      "loses its lock",
		"ocfs2 /dev/sdb rw":                       "loses its lock",
		"newfs none rw":                           "loses its lock",
	} {
		m, err := findMount("41 4 8:1 / / rw - xfs /dev/sda rw\n4 41 0:9 / /a\\040-\\040b rw shared:1 - "+described+"\n", "4")
		if err != nil {
			t.Fatal(err)
		}
		if err := m.check(); (err == nil) != (reason == "") || err != nil && !strings.Contains(err.Error(), reason) {
			t.Errorf("%s: got %v, want %q", described, err, reason)
		}
	}
	if _, err := findMount("41 4 8:1 / / rw - xfs /dev/sda rw\n", ""); err == nil {
		t.Error("found a mount without its ID")
	}
}

func TestNetworkFileSystemsExcludeContainerFolders(t *testing.T) {
	for want, kinds := range map[bool]string{
		true:  "nfs nfs4 cifs smb3 smbfs ceph fuse.ceph-fuse fuse.glusterfs lustre",
		false: "ext4 gfs2 overlay virtiofs 9p fakeowner fuse fuse.grpcfuse fuse.sshfs fuse.fuse-overlayfs",
	} {
		for kind := range strings.FieldsSeq(kinds) {
			if got := (mount{kind: kind}).network(); got != want {
				t.Errorf("%s: network() = %v, want %v", kind, got, want)
			}
		}
	}
}

func TestFileSystemCheckFollowsLinks(t *testing.T) {
	link := filepath.Join(t.TempDir(), "link")
	if err := os.Symlink("/proc", link); err != nil {
		t.Fatal(err)
	}
	if err := CheckFileSystem(link + "/missing/data"); !errors.Is(err, ErrFileSystem) || !strings.Contains(err.Error(), "on proc,") {
		t.Errorf("got %v, want a refusal of proc", err)
	}
}

func TestLockLastsUntilEveryOwnerHasClosedIt(t *testing.T) {
	path := t.TempDir()
	try := func(mode Mode, want error) *Dir {
		t.Helper()
		d, err := LockIfSupported(path, mode)
		if !errors.Is(err, want) {
			t.Fatalf("lock in mode %d: got %v, want %v", mode, err, want)
		}
		return d
	}
	writer := try(Write, nil)
	try(Read, ErrLocked) // also closes a descriptor of the directory
	writer.Ref().Close()
	try(Write, ErrLocked)
	writer.Close()
	defer try(Read, nil).Close()
	defer try(Read, nil).Close()
	try(Write, ErrLocked)
}
