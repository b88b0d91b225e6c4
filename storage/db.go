package storage

import (
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/dirlock"
	"github.com/leasemq/broker/internal/printable"
)

// Errors returned by Open.
var (
	ErrLocked     = dirlock.ErrLocked
	ErrForeign    = errors.New("directory contains another program's database")
	ErrReplicated = errors.New("database belongs to a cluster")
	ErrStandalone = errors.New("database belongs to a standalone node")
)

// DB stores one node's state. It implements change.Store and change.Committer. All methods except Submit,
// Apply and Close are safe for concurrent use.
type DB struct {
	opts     Options
	log      *slog.Logger
	pebble   *pebble.DB
	cache    blockCache
	guard    *guardFS
	lock     *pebble.Lock
	openedAt time.Time
	// drainWait is how long commits may stall at shutdown. It equals closeDrainWait, except in tests.
	drainWait time.Duration

	pipe         pipeline
	interval     intervalSync
	watch        *watcher
	reclaim      reclaimer
	shrinker     *shrinker
	backlogs     backlogs
	events       events
	damage       damage
	shuttingDown atomic.Bool  // see BeginShutdown
	markedClean  atomic.Bool  // the clean-shutdown marker has been written
	readers      sync.RWMutex // read-locked during reads; Close takes the write lock and never releases it
	scans        sync.Pool    // holds *scan values

	// Owned by the goroutine that calls Submit or Apply.
	encoder      encoder
	pos          change.Pos
	batchOptions []pebble.BatchOption

	applied applied // how much of the replication log has been applied
	unclean bool    // if set, the next Open reports an unclean shutdown even after Close; see MakeStandalone

	// writing is a semaphore held during each write to the WAL.
	writing chan struct{}

	commits        atomic.Uint64
	committedBytes atomic.Uint64
	discardedBytes uint64 // size of the incomplete WAL tail that Open discarded

	failOnce sync.Once
	failed   chan struct{}
	// failure is an error that wraps change.ErrStopped and d.cause. Both d.failure and d.cause are set before d.failed
	// is closed.
	failure error
	cause   error
}

var (
	_ change.Store     = (*DB)(nil)
	_ change.Committer = (*DB)(nil)
)

// Open opens or creates the database in o.Dir. If the process exits without calling Close, the next Open reports an
// unclean shutdown.
//
// Errors may wrap ErrLocked, ErrFormat, ErrForeign, ErrReplicated, ErrStandalone, dirlock.ErrFileSystem or
// change.ErrCorrupt.
func Open(o Options) (*DB, change.Boot, error) {
	o = o.withDefaults()
	if err := o.check(); err != nil {
		return nil, change.Boot{}, err
	}
	o.Dir = filepath.Clean(o.Dir)
	// Check the format first: taking the lock writes a file, and opening Pebble rewrites the WAL and the manifest.
	if err := checkDirFormat(o.FS, o.Dir); err != nil {
		return nil, change.Boot{}, fmt.Errorf("open storage in %s: %w", o.Dir, err)
	}
	if err := makeDir(o.FS, o.Dir); err != nil {
		return nil, change.Boot{}, fmt.Errorf("create data directory: %w", err)
	}
	if usage, err := o.FS.GetDiskUsage(o.Dir); err == nil {
		o.Profile.fitDisk(usage.TotalBytes)
	}
	lock, err := pebble.LockDirectory(o.Dir, lockingFS{o.FS, o.SharedDir})
	if err != nil {
		return nil, change.Boot{}, fmt.Errorf("open storage in %s: %w", o.Dir, err)
	}
	if o.OnLock != nil {
		o.OnLock()
	}
	d := newDB(o, lock)
	type opened struct {
		boot change.Boot
		err  error
	}
	done := make(chan opened, 1)
	go func() {
		boot, err := d.open()
		if err != nil {
			err = errors.Join(err, lock.Close())
		}
		done <- opened{boot, err}
	}()
	var r opened
	select {
	case r = <-done:
	case <-d.guard.blocked:
		<-d.failed
		r.err = d.cause
	}
	if errors.Is(r.err, change.ErrCorrupt) {
		r.err = fmt.Errorf("%w; restore a backup, or copy the readable data with %s",
			r.err, printable.Hint("broker", "store", "salvage", "--", o.Dir, "NEW_DIR"))
	}
	if r.err != nil {
		return nil, change.Boot{}, fmt.Errorf("open storage in %s: %w", o.Dir, r.err)
	}
	return d, r.boot, nil
}

// makeDir creates dir and any missing parents, and syncs the new directory entries.
func makeDir(fs vfs.FS, dir string) error {
	var parents []string
	for at := dir; ; at = fs.PathDir(at) {
		if _, err := fs.Stat(at); err == nil || fs.PathDir(at) == at {
			break
		}
		parents = append(parents, fs.PathDir(at))
	}
	if err := fs.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	for _, at := range parents {
		if err := syncDirectory(fs, at); err != nil {
			return err
		}
	}
	return nil
}

// syncDirectory makes the entries of dir durable.
func syncDirectory(fs vfs.FS, dir string) error {
	f, err := fs.OpenDir(dir)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

func newDB(o Options, lock *pebble.Lock) *DB {
	d := &DB{
		opts: o, log: o.Logger, lock: lock, openedAt: time.Now(), drainWait: closeDrainWait,
		failed: make(chan struct{}), writing: make(chan struct{}, 1),
		batchOptions: []pebble.BatchOption{pebble.WithMaxRetainedSizeBytes(maxPooledBatchBytes)},
	}
	d.watch = newWatcher(d)
	d.reclaim.db = d
	d.shrinker = newShrinker(d)
	d.backlogs.init(o.Profile.MemTableBytes)
	d.damage.found = make(chan struct{})
	d.damage.compactionBlocked = make(chan struct{})
	d.guard = &guardFS{
		FS: o.FS, dir: o.Dir, shared: o.SharedDir, frozen: o.frozen, log: o.Logger,
		fail: d.fail, onExhausted: d.watch.onExhausted, allowCompaction: d.watch.allowCompaction, onSync: o.OnSync,
		closed: make(chan struct{}), flushDone: make(chan struct{}, 1), blocked: make(chan struct{}),
	}
	if !o.Replicated { // no commit waits for the fsync of a replicated store, so the zeros would only add writes
		d.guard.zeros = make([]byte, logAheadBytes)
	}
	d.encoder.onRaise = d.guard.tracker.raiseFormat
	d.pipe.init(d)
	d.interval.db = d
	if o.Sync == SyncInterval && !o.Memory {
		d.interval.interval = o.SyncInterval
	}
	d.scans.New = func() any { return &scan{db: d} }
	return d
}

// open opens Pebble and starts the background goroutines.
func (d *DB) open() (change.Boot, error) {
	p := d.opts.pebbleOptions()
	d.cache.Cache = pebble.NewCache(p.CacheSize)
	defer d.cache.Unref() // Pebble takes its own reference
	p.FS = d.guard
	p.Lock = d.lock
	p.Cache = d.cache.Cache
	p.Logger = pebbleLogger{log: d.log, guard: d.guard}
	p.EventListener = d.listener()
	p.CompactionConcurrencyRange = d.compactionConcurrency
	p.Experimental.SpanPolicyFunc = d.backlogs.spanPolicy
	scheduler := newCompactionScheduler()
	p.Experimental.CompactionScheduler = scheduler
	err := d.prepareFiles()
	if err != nil {
		return change.Boot{}, err
	}
	if d.pebble, err = pebble.Open(d.opts.Dir, p); err != nil {
		return change.Boot{}, openError(err)
	}
	scheduler.start()
	if d.discardedBytes > 0 {
		d.log.Warn("discarded the incomplete tail of the write-ahead log (WAL)",
			"dir", d.opts.Dir, "bytes", d.discardedBytes)
	}
	boot, err := d.boot()
	if err == nil && !d.opts.Memory {
		err = d.guard.tracker.open(d.opts.FS, d.opts.Dir)
	}
	if err != nil {
		return change.Boot{}, errors.Join(err, d.closePebble())
	}
	d.guard.armed.Store(true)
	d.guard.deferSync.Store(d.waitsForWAL() && d.opts.Sync == SyncInterval)
	d.pipe.start()
	d.backlogs.start(d)
	d.shrinker.start()
	// The watcher's first check can take a while, because it reserves disk space. Metrics must not report 0 until then.
	if usage, err := d.opts.FS.GetDiskUsage(d.opts.Dir); err == nil {
		d.watch.free.Store(usage.AvailBytes)
		d.watch.total.Store(usage.TotalBytes)
	}
	go d.watch.run()
	if d.opts.SharedDir != nil {
		go d.guard.watchPath()
	}
	if !d.opts.Memory && !d.opts.frozen {
		go d.scrub()
	}
	return boot, nil
}

// prepareFiles prepares the directory for Pebble. It returns an error if the existing files are damaged.
func (d *DB) prepareFiles() error {
	if d.opts.Memory {
		return nil
	}
	in, err := inspect(d.opts.FS, d.opts.Dir)
	if err != nil {
		return err
	}
	// The tracker maintains the SYNCED file, which records how many bytes of each WAL and of the manifest are durable.
	// Start the tracker with the lengths that SYNCED already records. The files' actual sizes would be wrong for this
	// purpose, because they can include bytes that were never fsynced.
	d.guard.tracker.lengths = in.synced
	d.discardedBytes = uint64(in.discardedBytes)
	if in.manifest != "" && in.version == 0 {
		d.log.Warn("SYNCED file is missing or damaged; the store was only partly checked", "dir", d.opts.Dir)
	}
	if d.opts.Reserve != nil {
		d.opts.Reserve.ReleaseForStart()
	}
	if in.manifest != "" {
		return nil
	}
	// This is a new store. Create the SYNCED file first, so that a crash before Open returns does not look like its loss.
	if err := writeSynced(d.opts.FS, d.opts.Dir, BaseFormat, &syncedLengths{}); err != nil {
		return err
	}
	// Write Pebble's format version file now, so that even the first WAL uses the current format.
	//
	// Without that file, Pebble would write the first WAL in its default format, which does not record how much of
	// the WAL has been fsynced, which makes damage harder to detect.
	marker, _, err := atomicfs.LocateMarker(d.guard, d.opts.Dir, "format-version")
	if err != nil {
		return err
	}
	return errors.Join(marker.Move(formatMajorVersion.String()), marker.Close())
}

// boot checks the format version and reads the last committed position. It also durably removes the mark of a clean
// shutdown.
func (d *DB) boot() (change.Boot, error) {
	version, err := d.checkFormat()
	if err != nil {
		return change.Boot{}, err
	}
	boot := change.Boot{Clean: version == 0}
	version = max(version, BaseFormat)
	d.guard.tracker.raiseFormat(version)
	var last position
	for _, r := range []struct {
		key  string
		read func(v []byte) error
	}{
		{keyPosition, func(v []byte) (err error) { last, err = decodePosition(v); return err }},
		{keyClean, func([]byte) error { boot.Clean = true; return nil }},
	} {
		if err := d.readMetadata(r.key, r.read); err != nil {
			return change.Boot{}, err
		}
	}
	if err := d.checkMode(last); err != nil {
		return change.Boot{}, err
	}
	d.pos = last.pos
	boot.LastTime = last.time

	b := d.pebble.NewBatch()
	err = errors.Join(
		putFormat(b, version),
		b.Delete([]byte(keyClean), nil),
	)
	if err == nil {
		err = d.pebble.Apply(b, d.syncOptions())
	}
	if err != nil {
		return change.Boot{}, fmt.Errorf("mark the store as open: %w", err)
	}
	return boot, b.Close()
}

// readMetadata passes the value of a metadata key to the callback. It does nothing if the key is absent.
func (d *DB) readMetadata(key string, read func(v []byte) error) error {
	v, closer, err := d.pebble.Get([]byte(key))
	if errors.Is(err, pebble.ErrNotFound) {
		return nil
	}
	if err != nil {
		return d.readError(err)
	}
	return errors.Join(read(v), closer.Close())
}

// syncOptions returns the options for a write that must be durable on return.
func (d *DB) syncOptions() *pebble.WriteOptions {
	if d.opts.Memory {
		return pebble.NoSync
	}
	return pebble.Sync
}

// fail marks the database as failed, after which no change is reported as committed. Only the first call has
// an effect.
func (d *DB) fail(err error) {
	d.failOnce.Do(func() {
		d.cause = err
		d.failure = fmt.Errorf("storage: %w: %w", change.ErrStopped, err)
		if d.guard.armed.Load() { // log only after Open; before that, Open returns the error
			d.log.Error("storage has failed; rejecting all commits", "error", err.Error())
		}
		close(d.failed)
		d.pipe.stop(d.failure)
	})
}

// Failed returns a channel that is closed when the database fails. The node must then stop; Err gives the
// reason.
func (d *DB) Failed() <-chan struct{} { return d.failed }

// Err returns the reason the database failed, or nil.
func (d *DB) Err() error {
	select {
	case <-d.failed:
		return d.failure
	default:
		return nil
	}
}

// beginRead keeps the database open until endRead is called. It returns false if the database is already closing.
//
// It uses TryRLock to avoid a deadlock when a scan's callback starts a second read. With RLock, the second read would
// wait for a pending Close, while Close waits for the scan.
func (d *DB) beginRead() bool { return d.readers.TryRLock() }

func (d *DB) endRead() { d.readers.RUnlock() }
