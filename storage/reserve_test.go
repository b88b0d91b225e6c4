package storage

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/testing/tier"
)

// smallDisk is a file system whose capacity is limited to smallDisk.total bytes.
type smallDisk struct {
	vfs.FS
	total atomic.Int64
	// losesFreed gives the space of each removed file to another process.
	losesFreed atomic.Bool

	mu    sync.Mutex
	used  int64
	files map[string]*smallDiskFile // most recent writable handle for each name
}

func newSmallDisk(t *testing.T, fs vfs.FS, total int64) *smallDisk {
	t.Helper()
	s := &smallDisk{FS: fs, files: make(map[string]*smallDiskFile)}
	s.total.Store(total)
	names, _ := fs.List("data") // the directory may not exist yet
	for _, name := range names {
		name = fs.PathJoin("data", name)
		info, err := fs.Stat(name)
		if err != nil {
			t.Fatal(err)
		}
		s.files[name] = &smallDiskFile{disk: s, size: info.Size()}
		s.used += info.Size()
	}
	return s
}

func (s *smallDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	total := s.total.Load()
	return vfs.DiskUsage{AvailBytes: uint64(total - s.used), TotalBytes: uint64(total), UsedBytes: uint64(s.used)}, nil
}

// forget stops tracking a file, frees its space and returns its handle.
func (s *smallDisk) forget(name string) *smallDiskFile {
	f := s.files[name]
	delete(s.files, name)
	if f != nil {
		s.used -= f.size
	}
	return f
}

func (s *smallDisk) enter(name string, f vfs.File, size int64) vfs.File {
	s.forget(name)
	s.files[name] = &smallDiskFile{File: f, disk: s, size: size}
	s.used += size
	return s.files[name]
}

func (s *smallDisk) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f, err := s.FS.Create(name, category)
	return s.enter(name, f, 0), err
}

func (s *smallDisk) OpenReadWrite(name string, category vfs.DiskWriteCategory, _ ...vfs.OpenOption) (vfs.File, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f, err := s.FS.OpenReadWrite(name, category)
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	return s.enter(name, f, info.Size()), err
}

// fill gives all free space to another process.
func (s *smallDisk) fill() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.used = s.total.Load()
}

func (s *smallDisk) free() uint64 {
	usage, _ := s.GetDiskUsage("")
	return usage.AvailBytes
}

func withReserve(fs vfs.FS) Options {
	o := Options{FS: fs, Dir: "data", Logger: quiet()}
	o.Reserve = NewReserve(o)
	return o
}

func (s *smallDisk) ReuseForWrite(oldname, newname string, category vfs.DiskWriteCategory) (vfs.File, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f, err := s.FS.ReuseForWrite(oldname, newname, category)
	return s.enter(newname, f, s.forget(oldname).size), err
}

func (s *smallDisk) Rename(oldname, newname string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f := s.forget(oldname); f != nil {
		s.forget(newname)
		s.files[newname] = f
		s.used += f.size
	}
	return s.FS.Rename(oldname, newname)
}

func (s *smallDisk) Remove(name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	used := s.used
	s.forget(name)
	if s.losesFreed.Load() {
		s.used = used
	}
	return s.FS.Remove(name)
}

type smallDiskFile struct {
	vfs.File
	disk     *smallDisk
	at, size int64
}

// grow allocates space up to the given offset.
func (f *smallDiskFile) grow(end int64) error {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	more := max(end-f.size, 0)
	if f.disk.used+more > f.disk.total.Load() {
		return syscall.ENOSPC
	}
	f.size += more
	f.disk.used += more
	return nil
}

func (f *smallDiskFile) Write(p []byte) (int, error) {
	if err := f.grow(f.at + int64(len(p))); err != nil {
		return 0, err
	}
	n, err := f.File.Write(p)
	f.at += int64(n)
	return n, err
}

func (f *smallDiskFile) WriteAt(p []byte, at int64) (int, error) {
	if err := f.grow(at + int64(len(p))); err != nil {
		return 0, err
	}
	return f.File.WriteAt(p, at)
}

// The process crashes while the disk is completely full. The database must reopen with all acknowledged messages, and
// deleting those messages must free disk space.
func TestFullDiskOpensAgain(t *testing.T) {
	tier.Integration(t)
	tier.NoRace(t)
	synctest.Test(t, func(t *testing.T) {
		const total = 64 << 20
		killed, acknowledged := fillAndKill(t, newSmallDisk(t, vfs.NewMem(), total))
		d, _ := mustOpen(t, withReserve(newSmallDisk(t, killed, total)))
		got := seqs(t, d, 1)
		if len(got) < acknowledged || got[0] != 1 {
			t.Errorf("got %d messages starting at %d, but %d were acknowledged", len(got), got[0], acknowledged)
		}
		for _, s := range got {
			mustCommit(t, d, drop(ref(1, s)))
		}
		full := func() bool { return d.Metrics().DiskFull }
		for s := change.Seq(1); full() && s < 500; s++ { // keep writing to trigger the flush that frees the space
			mustCommit(t, d, put(ref(2, s), make([]byte, 20_000)))
			mustCommit(t, d, drop(ref(2, s)))
			time.Sleep(time.Second)
		}
		if full() {
			t.Errorf("the queues are empty, but the disk still counts as full: %d bytes free", d.Metrics().DiskFreeBytes)
		}
		if err := d.Close(); err != nil {
			t.Fatal(err)
		}
	})
}

// fillAndKill writes messages until the disk is full and commits stall. It returns a copy of the files that killing the
// process would leave, and the number of acknowledged messages.
func fillAndKill(t *testing.T, disk *smallDisk) (*vfs.MemFS, int) {
	t.Helper()
	d, _ := mustOpen(t, withReserve(disk))
	time.Sleep(time.Second)
	if _, err := disk.Stat("data/" + startReserveName); err != nil {
		t.Fatalf("no space is reserved on a small disk: %v", err)
	}
	var a commitResults
	var producer sync.WaitGroup
	var stop atomic.Bool
	random := rand.NewChaCha8([32]byte{}) // incompressible data
	producer.Go(func() {
		for s := change.Seq(1); !stop.Load(); s++ {
			body := make([]byte, 100_000)
			_, _ = random.Read(body)
			a.submit(d, changeOf(put(ref(1, s), body)))
		}
	})
	acknowledged := -1
	for before := -2; acknowledged > before; { // until commits stall
		time.Sleep(15 * time.Second)
		synctest.Wait()
		a.mu.Lock()
		before, acknowledged = acknowledged, len(a.errs)
		a.mu.Unlock()
	}
	if d.Metrics().SpaceWaits == 0 {
		t.Errorf("%d messages did not fill the disk", acknowledged)
	}
	killed := vfs.NewMem()
	if _, err := vfs.Clone(disk.FS, killed, "data", "data"); err != nil {
		t.Error(err)
	}
	stop.Store(true)
	disk.total.Store(1 << 40) // add space so that the database can close
	producer.Wait()
	a.all.Wait()
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	return killed, acknowledged
}

// sendIncompressible commits n messages of 64 KiB to queue 1.
func sendIncompressible(t *testing.T, d *DB, n change.Seq) {
	t.Helper()
	random := rand.NewChaCha8([32]byte{})
	for s := range n {
		body := make([]byte, 64<<10)
		_, _ = random.Read(body)
		mustCommit(t, d, put(ref(1, s+1), body))
	}
}

// The disk has less than 5% free, which is still far more than a small store needs.
func TestWatermarkFollowsTheSizeOfTheStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := newSmallDisk(t, vfs.NewMem(), 32<<30)
		o := Options{FS: disk, Dir: "data", Profile: Profile{MemTableBytes: 1 << 20}}
		free := o.Profile.flushRoom() + 8<<20
		disk.used = 32<<30 - int64(free)
		o.Reserve = NewReserve(o)
		d, _ := mustOpen(t, o)
		expectFull := func(when string, want bool) {
			t.Helper()
			time.Sleep(time.Minute)
			d.CheckSpace()
			synctest.Wait()
			if d.Metrics().DiskFull != want || o.Reserve.NearlyFull() != want {
				t.Errorf("%s: the store reports a full disk: %t, the reserve: %t, want %t",
					when, d.Metrics().DiskFull, o.Reserve.NearlyFull(), want)
			}
		}
		expectFull("empty store", false)
		sendIncompressible(t, d, 80)
		expectFull("store of 5 MiB", true)
		noError(t, d.Close())
	})
}

// Another process fills an almost empty disk at once, and also takes the space that the running store releases.
func TestSuddenlyFullDiskOpensAfterCrash(t *testing.T) {
	tier.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		const total = 256 << 20
		o := Options{FS: newSmallDisk(t, vfs.NewMem(), total), Dir: "data", Logger: quiet(), MinFreeBytes: 1 << 20}
		o.Reserve = NewReserve(o)
		disk := o.FS.(*smallDisk)
		d, _ := mustOpen(t, o)
		sendIncompressible(t, d, 40)
		time.Sleep(time.Minute)
		disk.fill()
		if !o.Reserve.HasRoom(false) {
			t.Error("no space was released on a full disk")
		}
		disk.fill()
		killed := vfs.NewMem()
		_, err := vfs.Clone(disk.FS, killed, "data", "data")
		noError(t, err)
		disk.total.Store(2 * total)
		noError(t, d.Close())

		disk = newSmallDisk(t, killed, total)
		disk.fill()
		d, _ = mustOpen(t, withReserve(disk))
		if got := len(seqs(t, d, 1)); got != 40 {
			t.Errorf("got %d messages, want 40", got)
		}
		noError(t, d.Close())
	})
}

// Deletions free space whether they are committed before or after the store notices that the disk is full.
func TestSuddenlyFullDiskFreesDeletedMessages(t *testing.T) {
	tier.Integration(t)
	const messages, total = 300, 128 << 20
	for name, fillAt := range map[string]change.Seq{"before the first deletion": 1, "before the last deletion": messages} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := newSmallDisk(t, vfs.NewMem(), total)
				o := withReserve(disk)
				d, _ := mustOpen(t, o)
				sendIncompressible(t, d, messages)
				time.Sleep(time.Minute)
				for s := change.Seq(1); s <= messages; s++ {
					if s == fillAt {
						time.Sleep(watchDelay) // the next commit makes the store check the disk
						disk.fill()
					}
					mustCommit(t, d, drop(ref(1, s)))
				}
				time.Sleep(time.Minute)
				if _, released, _ := o.Reserve.sizes(total); disk.free() < released+messages*(64<<10)/2 {
					t.Errorf("%d bytes are free after all messages were deleted, want their space back", disk.free())
				}
				noError(t, d.Close())
			})
		})
	}
}

func TestReserveFollowsFreeSpace(t *testing.T) {
	const total = 48 << 20
	disk := newSmallDisk(t, vfs.NewMem(), total)
	noError(t, disk.MkdirAll("data", 0o700))
	r := withReserve(disk).Reserve
	start, run, floor := r.sizes(total)
	for i, step := range []struct {
		free           uint64
		resuming, room bool
		wantFree       uint64
	}{
		{total, false, true, total - start - run},
		{0, false, true, run},
		{floor, false, true, floor},
		{floor - 1, false, false, floor - 1},
		{floor, true, false, floor},
		{2 * floor, true, true, 2 * floor},
		{total / 2, false, true, total/2 - run},
	} {
		disk.used = int64(total - step.free)
		if room := r.HasRoom(step.resuming); room != step.room || disk.free() != step.wantFree {
			t.Errorf("step %d: HasRoom = %v with %d bytes left free, want %v and %d", i, room, disk.free(), step.room, step.wantFree)
		}
	}
}

// An exhausted quota or a shortage of inodes does not show in the free space.
func TestReserveHasNoRoomWhileAllocationsFail(t *testing.T) {
	fs, quota := vfs.NewMem(), fullDisk(syscall.EDQUOT, "", errorfs.OpFileWriteAt)
	fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 16 << 20, TotalBytes: 16 << 20})
	noError(t, fs.MkdirAll("data", 0o700))
	r := withReserve(faulty(fs, quota)).Reserve
	for _, exceeded := range []bool{true, false} {
		quota.set(exceeded)
		if r.HasRoom(true) == exceeded {
			t.Errorf("quota exceeded: %v, but HasRoom = %[1]v", exceeded)
		}
	}
}

func TestHasRoomDoesNotWaitForAnotherCallersAllocation(t *testing.T) {
	fs := vfs.NewMem()
	if err := fs.MkdirAll("data", 0o700); err != nil {
		t.Fatal(err)
	}
	var once atomic.Bool
	var r *Reserve
	r = NewReserve(Options{Dir: "data", FS: errorfs.Wrap(newSmallDisk(t, fs, 64<<20), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileSync && !once.Swap(true) {
			if !r.mu.TryLock() {
				t.Error("the reserve is locked during the allocation")
				return nil
			}
			r.mu.Unlock()
			if !r.HasRoom(false) {
				t.Error("no room during the allocation")
			}
		}
		return nil
	}))})
	if missing := r.adjust(false); missing || !once.Load() {
		t.Errorf("got missing %t and synced %t, want a complete reserve", missing, once.Load())
	}
}
