package definitions

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"time"
)

// This file keeps the records in another cluster's backup or volumes from being merged when they start as a shard; see ADR 41.

// setAsidePrefix starts the names in Storage of another cluster's records, which are kept but never read.
const setAsidePrefix = "foreign/"

// restoredVersion marks the origin in the restored store of a shard other than 0. Its Time is that of the backup. Any
// writer's origin supersedes it, so the mark ends when the shard first stores the writer's records.
const restoredVersion = seedVersion - 1

var errForeignWriter = errors.New("this shard and shard 0 hold the data of different clusters, so this node calls no other shard; " +
	"start the shard that has the wrong data from its own volumes or backup; " +
	"if shard 0 started empty, export any messages that it has accepted, and start it empty again; " +
	"to replace this shard's users and policies with those of shard 0, back up this shard and restore it")

// MarkRestored records in a backup's storage that it is being restored as the given shard. If its origin differs from that of
// the other shards, the mark tells which side is foreign. The time saved is that of the backup's last write.
func MarkRestored(storage Storage, shard int, saved, now time.Time) error {
	var r *record
	keys := new(Keyring)
	err := storage.Scan(func(name string, value []byte) (err error) {
		if name == originKey().storedName() {
			r, err = decodeRecord(value, keys)
		}
		return err
	})
	if err != nil || r == nil && shard != 0 {
		return err
	}
	r = cmp.Or(r, newOrigin(now)).rewrite() // a standalone broker has no origin
	r.Restored = now.UTC()
	if shard != 0 {
		r.Version, r.Time = restoredVersion, saved.UTC()
	}
	if err := r.encode(keys); err != nil {
		return err
	}
	return writeAll(storage, []*record{r})
}

func newOrigin(now time.Time) *record {
	return &record{Entry: Entry{Key: originKey(), Value: Encode(rand.Text()), Version: seedVersion, Time: now.UTC()}}
}

// originKey returns the key of the random ID that distinguishes this cluster's definitions from another cluster's.
func originKey() Key { return Key{Kind: kindOrigin} }

// Origin returns the random ID of the cluster whose definitions are in effect on this node, or "" if they have none.
func (s *Store) Origin() string {
	if r := s.record(originKey()); r != nil {
		return string(r.Value)
	}
	return ""
}

// originOf returns the origin among the records, or nil.
func originOf(records []*record) *record {
	if i := slices.IndexFunc(records, func(r *record) bool { return r.Kind == kindOrigin }); i >= 0 {
		return records[i]
	}
	return nil
}

// originsDiffer reports whether both origins exist and have different values.
func originsDiffer(a, b *record) bool { return a != nil && b != nil && !bytes.Equal(a.Value, b.Value) }

// mayRebuild reports whether a restored origin can be what shard 0 has lost: shard 0 started empty after the backup, and no
// other shard has joined it.
func mayRebuild(restored, writers *record) bool {
	return len(writers.Copies) == 0 && !restored.Time.After(writers.Time) && writers.Restored.IsZero()
}

// conflicts reports whether this shard must neither take the writer's records nor hand back those of an origin, because
// either side could be the foreign one. Both origins may be nil.
func (s *Store) conflicts(origin, writers *record) bool {
	switch {
	case s.onHomeShard() || !originsDiffer(origin, writers):
		return false
	case origin.Version == restoredVersion:
		// A shard 0 that existed before the restore may be a cluster in use.
		return mayRebuild(origin, writers) && origin.Restored.After(writers.Time)
	case writers.Restored.After(origin.Time) || writers.Started.After(origin.Time):
		return true // shard 0 has started with other data, not empty
	}
	// Both shards may have started without their volumes, and only this one has them back.
	return slices.Contains(writers.Copies, s.opts.Cluster.Shard) && writers.Time.After(origin.Time)
}

// CheckWriter returns an error if this node has found that its shard and shard 0, which writes the definitions, hold the
// data of different clusters. It does not block.
func (s *Store) CheckWriter() error {
	if s.refusesWriter.Load() {
		return errForeignWriter
	}
	return nil
}

// judgeWriter updates and returns the result of CheckWriter for this shard's origin and the writer's.
func (s *Store) judgeWriter(origin, writers *record) error {
	refuses := s.conflicts(origin, writers)
	if refused := s.refusesWriter.Swap(refuses); refuses && !refused {
		s.opts.Logger.Error("refusing shard 0", "reason", errForeignWriter)
	}
	return s.CheckWriter()
}

// foreign reports whether an origin belongs to another cluster than the writer's. Both may be nil. A new secret changes
// only the proof, and an emptied shard 0 only the value. Once this shard has stored the writer's origin, it has returned
// all that shard 0 had lost, so any other origin is foreign.
func (s *Store) foreign(origin, writers *record) bool {
	if !originsDiffer(origin, writers) || s.conflicts(origin, writers) {
		return false
	}
	if slices.Contains(writers.Copies, s.opts.Cluster.Shard) {
		return true
	}
	if origin.Version == restoredVersion && !mayRebuild(origin, writers) {
		return true
	}
	proven, _ := s.opts.Keys.open(origin.storedName(), origin.Proof)
	return origin.Proof != nil && proven == nil
}

// noteCopy adds a follower's shard to the origin if it has stored exactly the writer's records.
func (s *Store) noteCopy(ctx context.Context, from copyState) error {
	isNew := func() bool {
		_, digest := s.state()
		r := s.record(originKey())
		return from.Stored && from.Shard != 0 && from.Digest == digest && r != nil && !slices.Contains(r.Copies, from.Shard)
	}
	if !isNew() {
		return nil
	}
	return s.asWriter(ctx, func() error {
		if !isNew() {
			return nil
		}
		r := s.record(originKey()).rewrite()
		r.Copies = append(slices.Clone(r.Copies), from.Shard)
		return s.commit(ctx, []*record{r}, false)
	})
}

// markStarted records that shard 0 has started from stored data that no running node has vouched for, and that may therefore
// be another cluster's. The caller is the writer, and holds s.writing.
func (s *Store) markStarted(ctx context.Context) error {
	r := s.record(originKey())
	if r == nil || !s.clustered {
		return nil
	}
	r = r.rewrite()
	r.Started = s.opts.Now().UTC()
	return s.commit(ctx, []*record{r}, false)
}

// proveOrigin gives the records an origin whose proof uses the current cluster secret, if there is one. The caller is the
// writer, and holds s.writing.
func (s *Store) proveOrigin(ctx context.Context) (err error) {
	if !s.clustered {
		return nil
	}
	r := s.record(originKey())
	if r == nil {
		_, now := s.nextVersion()
		r = newOrigin(now)
	} else if proven, oldKey := s.opts.Keys.open(r.storedName(), r.Proof); s.opts.Keys.shared || proven != nil && !oldKey {
		return nil
	}
	r = r.rewrite()
	if !s.opts.Keys.shared {
		if r.Proof, err = s.opts.Keys.seal(r.storedName(), r.Value); err != nil {
			return err
		}
	}
	return s.commit(ctx, []*record{r}, false)
}

// scanOwn is like scan, but sets the stored records aside if they are another cluster's.
func (s *Store) scanOwn(storage Storage) ([]*record, error) {
	stored, err := s.scan(storage)
	origin := originOf(stored)
	if err != nil || s.onHomeShard() || !s.trusted || !s.foreign(origin, s.record(originKey())) {
		return stored, err
	}
	s.opts.Logger.Warn("ignoring the definitions of another cluster in this shard's store", "entries", len(stored))
	// The origin moves last, so that the others are still recognized after a crash.
	stored = append(slices.DeleteFunc(stored, func(r *record) bool { return r == origin }), origin)
	for chunk := range chunks(stored) {
		moves := map[string][]byte{}
		for _, r := range chunk {
			moves[r.storedName()], moves[setAsidePrefix+r.storedName()] = nil, r.encoded
		}
		if err := storage.Write(moves); err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// distrustIfForeign makes the next merge replace this node's records if they belong to another cluster than a complete copy.
func (s *Store) distrustIfForeign(complete []*record) {
	if s.foreign(s.record(originKey()), originOf(complete)) {
		s.trusted, s.storesForeign = false, true
		clear(s.unstored)
	}
}
