package wal

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/cluster/internal/birthtime"
)

// Default sizes.
const (
	// SegmentBytes is the size at which a new segment begins. Trimmed records take up to that much disk space.
	SegmentBytes = 16 << 20

	defaultBlockBytes = 128 << 10 // a log of 4 GiB then has an index of 2 MiB
	defaultCacheBytes = 8 << 20   // twice what Raft has in flight to a follower
)

// ErrDamaged means that the log has lost data that was on stable storage. The directory must be moved aside.
var ErrDamaged = errors.New("the log is damaged")

// Options configures a Log. Only Dir is required.
type Options struct {
	Dir string // must exist
	// Owner identifies the node's data directory. A log that another owner has written counts as a copy.
	Owner string
	// Rebuilt means that a damaged log has just been moved aside. It selects the Fence of a new log.
	Rebuilt bool
	// GuardRead runs each read of a file. It may abandon a read that hangs, and must then return an error.
	GuardRead func(read func()) error

	FS      vfs.FS                           // defaults to vfs.Default
	Created func(path string) birthtime.Time // defaults to birthtime.Of

	SegmentBytes, BlockBytes int64
	CacheBytes               int
}

// Open reads and verifies the whole log, or creates one. If the replica may have forgotten something, Open durably sets
// State.Fence. The error wraps ErrDamaged or cluster.ErrFormat if the log cannot be used, and it is then unchanged.
func Open(o Options) (*Log, error) {
	o.FS = cmp.Or(o.FS, vfs.Default)
	if o.Created == nil {
		o.Created = birthtime.Of
	}
	l := &Log{dir: directory{o.FS, o.Dir, o.GuardRead}, segmentBytes: cmp.Or(o.SegmentBytes, SegmentBytes)}
	l.index.blockBytes = cmp.Or(o.BlockBytes, defaultBlockBytes)
	l.index.cacheBytes = cmp.Or(o.CacheBytes, defaultCacheBytes)

	p, intact, err := readProgress(l.dir)
	if err != nil {
		return nil, err
	}
	if err := l.load(p, intact); err != nil {
		return nil, err
	}
	if l.salt.Seed == noSeed {
		l.salt = newSalt(l.segment + 1)
	}
	copied := p.Created.Differs(o.Created(l.dir.join(syncedName))) || p.Owner != sha256.Sum256([]byte(o.Owner))
	state := l.state
	switch {
	case !intact:
		state.Fence = cmp.Or(state.Fence, FenceUnverified)
	case copied:
		state.Fence = cmp.Or(state.Fence, FenceCopied)
	}
	if l.segment == 0 {
		err = l.create(&o, !intact)
	} else {
		err = l.resume(&o, state, p.Commit, !intact)
	}
	if err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// load builds the index from the segments. It leaves l.segment at 0 if there are none.
func (l *Log) load(p progress, intact bool) error {
	numbers, err := l.dir.segments()
	if err != nil {
		return err
	}
	numbers = slices.DeleteFunc(numbers, func(number uint64) bool { return number < p.First })
	var headers []header
	for i, number := range numbers {
		h, err := l.dir.readHeader(number)
		interrupted := intact && number > p.Segment && i == len(numbers)-1
		if errors.Is(err, ErrDamaged) && interrupted {
			break // the next segment will replace this file
		}
		if err == nil {
			err = checkFormat(l.dir, h.Format)
		}
		if err != nil {
			return err
		}
		if want := cmp.Or(p.First, numbers[0]) + uint64(i); number != want {
			return fmt.Errorf("%w: %s is missing", ErrDamaged, segmentName(want))
		}
		headers = append(headers, h)
		l.salt = h.Salt
	}

	var b []byte
	for i, h := range headers {
		limit := int64(maxSegmentBytes)
		synced := int64(0)
		if i+1 < len(headers) {
			synced = headers[i+1].PreviousBytes
			limit = min(max(synced, 0), limit)
		} else if numbers[i] == p.Segment {
			synced = p.Bytes
		}
		if b, err = l.dir.read(segmentName(numbers[i]), 0, limit, b); err != nil {
			return err
		}
		l.loadSegment(numbers[i], h, b)
		if l.length < synced {
			return fmt.Errorf("%w: %s is unreadable at byte %d of %d",
				ErrDamaged, segmentName(l.segment), l.length, synced)
		}
	}
	if l.segment < p.Segment {
		return fmt.Errorf("%w: %s is missing", ErrDamaged, segmentName(p.Segment))
	}
	// Without the synced file, only the trim point shows that the oldest segments are missing.
	if last := l.index.last; !intact && l.segment > 0 && l.index.snapshot().compare(last.Generation, last.Trimmed) > 0 {
		return fmt.Errorf("%w: the segments before %s are missing", ErrDamaged, segmentName(numbers[0]))
	}
	return nil
}

// loadSegment adds the frames in b to the index, up to the first one that is not valid.
func (l *Log) loadSegment(number uint64, h header, b []byte) {
	l.segment = number
	l.length = 0
	l.state = h.State
	var f frame
	for seed := uint32(noSeed); f.decode(b[l.length:], seed); l.length += int64(f.size) {
		switch {
		case l.length == 0:
			seed = l.salt.seed(number)
			l.index.beginSegment(h.After, number, int64(f.size))
		case f.kind == kindState:
			l.state = f.state
			l.index.addFrame(f.size)
		case f.kind == kindEntry && f.index == l.index.last.Index+1:
			l.index.addEntry(f.term, f.data)
		default:
			return
		}
	}
}

// create writes an empty log. The synced file comes first, so that an interrupted first segment does not look damaged.
func (l *Log) create(o *Options, createSynced bool) (err error) {
	if l.synced, err = openSynced(l.dir, o, progress{First: 1, Salt: l.salt}, createSynced); err != nil {
		return err
	}
	l.applied = Genesis()
	state := State{Term: l.applied.Term, Fence: FenceEmpty}
	if o.Rebuilt {
		state.Fence = FenceDamaged
	}
	if err := l.beginSegment(l.applied, state); err != nil {
		return err
	}
	return l.Save(nil)
}

// resume makes a loaded log writable. The synced file comes last, because updating it removes the reason for a fence.
func (l *Log) resume(o *Options, state State, commit uint64, createSynced bool) error {
	// If the process was killed, the end of the log may exist only in the page cache.
	f, err := l.dir.fs.OpenReadWrite(l.dir.join(segmentName(l.segment)), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	if err := errors.Join(f.SyncData(), f.Close(), l.dir.sync()); err != nil {
		return err
	}
	if l.applied, err = l.pointAt(min(max(commit, l.index.snapshot().Index), l.index.last.Index)); err != nil {
		return err
	}
	if err := l.beginSegment(l.index.last, state); err != nil {
		return err
	}
	l.index.compact(l.applied)
	p := progress{
		First: l.index.blocks[0].segment, Segment: l.segment, Bytes: l.length, Commit: l.applied.Index, Salt: l.salt,
	}
	l.synced, err = openSynced(l.dir, o, p, createSynced)
	return err
}
