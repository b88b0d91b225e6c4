package consensus_test

import (
	"io"
	"math/rand/v2"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const logDir = "log"

// disk is a file system in memory that loses unsynced data in a power failure, and whose writes can start to fail.
type disk struct {
	vfs.FS
	mem  *vfs.MemFS
	rand *rand.Rand
	// budget is the number of writes and syncs until all of them fail, or negative if they do not.
	budget   int
	skipSync bool // a flaw: syncs report success and do nothing
}

func newDisk(r *rand.Rand) *disk {
	mem := vfs.NewCrashableMem()
	must(mem.MkdirAll(logDir, 0o700))
	root, err := mem.OpenDir("")
	must(err)
	must(root.Sync())
	return &disk{FS: mem, mem: mem, rand: r, budget: -1}
}

// clone returns the disk as it is after a power failure, or after the process was killed if keepCache is set.
func (d *disk) clone(keepCache bool) *disk {
	config := vfs.CrashCloneCfg{}
	if keepCache {
		config = vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(0, 0))}
	}
	mem := d.mem.CrashClone(config)
	return &disk{FS: mem, mem: mem, rand: d.rand, budget: -1}
}

func (d *disk) spend() error {
	if d.budget == 0 {
		return syscall.ENOSPC
	}
	d.budget--
	return nil
}

func (d *disk) wrap(f vfs.File, err error) (vfs.File, error) { return &file{f, d}, err }

func (d *disk) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if err := d.spend(); err != nil {
		return nil, err
	}
	return d.wrap(d.FS.Create(name, c))
}

func (d *disk) OpenReadWrite(name string, c vfs.DiskWriteCategory, o ...vfs.OpenOption) (vfs.File, error) {
	return d.wrap(d.FS.OpenReadWrite(name, c, o...))
}

func (d *disk) OpenDir(name string) (vfs.File, error) { return d.wrap(d.FS.OpenDir(name)) }

// content returns a file's data.
func (d *disk) content(name string) []byte {
	f, err := d.mem.Open(logDir + "/" + name)
	must(err)
	defer f.Close()
	b, err := io.ReadAll(f)
	must(err)
	return b
}

// replace durably replaces a file's data.
func (d *disk) replace(name string, b []byte) {
	f, err := d.mem.Create(logDir+"/"+name, vfs.WriteCategoryUnspecified)
	must(err)
	_, err = f.Write(b)
	must(err)
	must(f.Sync())
	must(f.Close())
	dir, err := d.mem.OpenDir(logDir)
	must(err)
	must(dir.Sync())
}

type file struct {
	vfs.File
	d *disk
}

func (f *file) Write(b []byte) (int, error) {
	if err := f.d.spend(); err != nil {
		n, _ := f.File.Write(b[:f.d.rand.IntN(len(b))])
		return n, err
	}
	return f.File.Write(b)
}

func (f *file) WriteAt(b []byte, offset int64) (int, error) {
	if err := f.d.spend(); err != nil {
		return 0, err
	}
	return f.File.WriteAt(b, offset)
}

func (f *file) Sync() error {
	if err := f.d.spend(); err != nil {
		return err
	}
	return f.File.Sync()
}

func (f *file) SyncData() error {
	if f.d.skipSync {
		return nil
	}
	return f.Sync()
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}
