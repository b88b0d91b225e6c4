package definitions

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
)

// This file keeps the records of different clusters apart; see ADR 41. None of its decisions depends on a wall clock.

// restoredVersion marks the origin in the restored store of a shard other than 0. The writer's record of the same origin
// supersedes it, so the mark ends when the shard first stores the writer's records.
const restoredVersion = seedVersion - 1

var errForeign = errors.New("the two shards hold the data of different clusters")

// foreignError describes a shard whose origin differs from that of shard 0.
func foreignError(shard int) error {
	return fmt.Errorf("shards 0 and %d do not call each other: %w, or one of them has lost its data; "+
		"start the affected shard from its own volumes or backup, "+
		"or run 'broker shard resume' on its primary to give it the other shard's users and policies",
		shard, errForeign)
}

// MarkRestored records that storage is a restored backup of a shard other than 0, and may therefore list revoked users.
func MarkRestored(storage Storage) error {
	set, origin, err := storedOrigin(storage)
	if err != nil || origin == nil {
		return err
	}
	origin.Version = restoredVersion
	origin.setEncoded(Encode(origin))
	return writeAll(set, []*record{origin})
}

// IsForeign reports whether storage is known to have another origin than the definitions in effect. That happens on a standby
// that has just started, which gets its definitions from shard 0 and its store from its own shard.
func (s *Store) IsForeign(storage Storage) bool {
	_, origin, _ := storedOrigin(storage)
	return origin != nil && originsDiffer(string(origin.Value), s.Origin())
}

// storedOrigin returns the current set and its origin, which may be nil.
func storedOrigin(storage Storage) (set recordSet, origin *record, err error) {
	if set, err = currentSet(storage); err != nil {
		return set, nil, err
	}
	err = set.Scan(func(name string, value []byte) (err error) {
		if name == originKey().storedName() {
			origin, err = decodeRecord(value, new(Keyring))
		}
		return err
	})
	return set, origin, err
}

// originKey returns the key of the random ID that distinguishes this cluster's definitions from another cluster's.
func originKey() Key { return Key{Kind: kindOrigin} }

// originOf returns the origin among the records, or nil.
func originOf(records []*record) *record {
	if i := slices.IndexFunc(records, func(r *record) bool { return r.Kind == kindOrigin }); i >= 0 {
		return records[i]
	}
	return nil
}

// originID returns the ID of the origin among the records, or "".
func originID(records []*record) string {
	if r := originOf(records); r != nil {
		return string(r.Value)
	}
	return ""
}

// originsDiffer reports whether both IDs are known and differ.
func originsDiffer(a, b string) bool { return a != "" && b != "" && a != b }

// MayBeForeign reports whether this shard's data was written under an unknown cluster secret, or comes from a backup that
// shard 0 has not recognized yet.
func (s *Store) MayBeForeign() bool {
	origin := s.record(originKey())
	return origin != nil && (origin.Version == restoredVersion || s.hasUnknownSecret(origin))
}

// hasUnknownSecret reports whether an origin was written under a secret that this node lacks, or without one although this
// node has one.
func (s *Store) hasUnknownSecret(origin *record) bool {
	if origin.Proof == nil {
		return !s.opts.Keys.shared
	}
	proven, _ := s.opts.Keys.open(origin.storedName(), origin.Proof)
	return proven == nil
}

// CheckOrigin returns an error if this node has found that shard 0 and another shard have different origins. Only the
// writer knows that about shards other than its own. CheckOrigin does not block.
func (s *Store) CheckOrigin() error {
	if offers := s.offers.current(); len(offers) > 0 {
		return foreignError(offers[0].shard)
	}
	if writers := s.writerOrigin.Load(); writers != nil && !s.onHomeShard() && originsDiffer(s.Origin(), *writers) {
		return foreignError(s.opts.Cluster.Shard)
	}
	return nil
}

// forkIfRenamed gives a backup that was restored under another cluster name a new origin, in both set and stored. The copy's
// later changes then cannot be merged into the original. All shards of the copy derive the same ID.
func (s *Store) forkIfRenamed(set recordSet, stored []*record) error {
	origin := originOf(stored)
	name := s.opts.Cluster.Name
	if origin == nil || origin.Cluster == "" || origin.Cluster == name {
		return nil
	}
	id := sha256.Sum256(slices.Concat([]byte(origin.Value), []byte(name)))
	fork := origin.rewrite()
	fork.Value = Encode(fmt.Sprintf("%X", id[:16]))
	fork.Cluster = name
	fork.setEncoded(Encode(fork))
	stored[slices.Index(stored, origin)] = fork
	return writeAll(set, []*record{fork})
}

// proveOrigin gives the records an origin that is not marked as restored, has the cluster's name, and whose proof uses the
// current cluster secret, if there is one. The caller is the writer, and holds s.writing.
func (s *Store) proveOrigin(ctx context.Context) (err error) {
	if !s.clustered {
		return nil
	}
	r := s.record(originKey())
	if r == nil {
		_, now := s.nextVersion()
		r = &record{Entry: Entry{Key: originKey(), Value: Encode(rand.Text()), Time: now}}
	}
	proven, oldKey := s.opts.Keys.open(r.storedName(), r.Proof)
	keyMatches := proven != nil && !oldKey
	sameKeys := s.opts.Keys.shared || keyMatches
	if r.Version == seedVersion && r.Cluster == s.opts.Cluster.Name && sameKeys {
		return nil
	}
	r = r.rewrite()
	r.Version = seedVersion
	r.Cluster = s.opts.Cluster.Name
	if !s.opts.Keys.shared {
		if r.Proof, err = s.opts.Keys.seal(r.storedName(), r.Value); err != nil {
			return err
		}
	}
	return s.commit(ctx, []*record{r}, false)
}

// considerOffer keeps the records of a primary with another origin, so that an operator can choose them. It reports whether
// the primary must send them first. The caller is the writer, and holds s.writing.
func (s *Store) considerOffer(in request) (wanted bool, err error) {
	records, err := s.decodeAll(in.Offer)
	if err != nil {
		return false, err
	}
	if originID(records) != in.From.Origin {
		// The request lacks the primary's records. They are needed unless an earlier offer had the same ones.
		alreadyOffered := s.offers.renew(in.From)
		return !alreadyOffered, nil
	}
	s.opts.Logger.Error("refusing shard", "shard", in.From.Shard, "reason", foreignError(in.From.Shard))
	s.offers.put(in.From, records)
	return false, nil
}

// PlanReplacement describes what changes if this shard gives up its definitions for those of a shard with another origin,
// and returns a function that makes the change. Shard 0 takes those of the lowest such shard, and any other shard those of
// shard 0. The function is nil if there is no such shard, or it does not respond. Call PlanReplacement only on a primary.
func (s *Store) PlanReplacement(ctx context.Context) (effects []string, apply func(context.Context) error) {
	var from offer
	if offers := s.offers.current(); len(offers) > 0 {
		from = offers[0]
	} else if s.CheckOrigin() != nil {
		if out, err := s.call(ctx, request{Replace: true}); err == nil && out.Complete {
			from.records, _ = s.decodeAll(out.Records) // none after an error
		}
	}
	own := s.Origin()
	if !originsDiffer(own, originID(from.records)) {
		return nil, nil
	}
	return s.describeReplacement(ctx, from), func(ctx context.Context) error {
		return s.writing.do(ctx, func() error {
			if s.Origin() != own {
				return fmt.Errorf("%w: they have just been replaced", ErrUnavailable)
			}
			return s.replace(ctx, from.shard, from.records)
		})
	}
}

// describeReplacement returns the effects of PlanReplacement.
func (s *Store) describeReplacement(ctx context.Context, from offer) []string {
	effects := []string{fmt.Sprintf("shard %d takes the users, permissions and policies of shard %d (cluster ID %s) "+
		"in place of its own; they then decide who can read its messages and how long these are kept",
		s.opts.Cluster.Shard, from.shard, originID(from.records))}
	effects = append(effects, s.differences(from.records)...)
	next := New(Options{Cluster: s.opts.Cluster})
	next.install(from.records, true)
	var readmitted []string
	for _, e := range slices.Concat(next.List(KindUser), next.List(KindAccessKey)) {
		disabled := Key{KindDisabled, e.Name}
		if e.Kind == KindAccessKey {
			disabled.Name = KeyUser(e)
		}
		if (s.Removed(e.Kind, e.Name) || s.record(disabled).exists()) && !next.record(disabled).exists() {
			readmitted = append(readmitted, e.Name)
		}
	}
	if len(readmitted) > 0 {
		effects = append(effects,
			"these removed or disabled users and access keys can log in again: "+quoteNames(readmitted))
	}
	if queues, err := s.opts.Cluster.Discards(ctx, next.Policies()); err != nil {
		effects = append(effects,
			fmt.Sprintf("the new policies may discard messages of any queue, because checking them failed: %v", err))
	} else if len(queues) > 0 {
		effects = append(effects, "the new policies discard messages of these queues: "+quoteNames(queues))
	}
	return append(effects, "it no longer calls any shard that keeps its present definitions")
}

// differences describes, for each kind, how a complete copy differs from this node's records.
func (s *Store) differences(complete []*record) (texts []string) {
	for _, kind := range Kinds() {
		ofKind := func(r *record) bool { return r.Kind == kind && r.exists() }
		var added, changed, equal int
		for _, r := range complete {
			if !ofKind(r) {
				continue
			}
			switch own := s.record(r.Key); {
			case !own.exists():
				added++
			case bytes.Equal(Encode(own.Value), Encode(r.Value)): // storing a value sorts its members
				equal++
			default:
				changed++
			}
		}
		if removed := len(s.selectRecords(ofKind)) - equal - changed; added+changed+removed > 0 {
			texts = append(texts, fmt.Sprintf("%s: %d added, %d changed, %d removed", kind, added, changed, removed))
		}
	}
	return texts
}

// replace stores another shard's complete copy in place of this shard's records, and puts it into effect. The caller holds
// s.writing.
func (s *Store) replace(ctx context.Context, from int, complete []*record) error {
	storage := s.storage.Load()
	if storage == nil {
		return fmt.Errorf("%w: this node is not a primary", ErrUnavailable)
	}
	set, err := recordSet{*storage, s.setPrefix}.replace(complete)
	if err != nil {
		return err
	}
	s.opts.Logger.Warn("replaced this shard's definitions with those of another shard",
		"from", from, "entries", len(complete))
	s.setPrefix = set.prefix
	s.trusted = false
	clear(s.unstored)
	s.merge(complete)
	if !s.onHomeShard() {
		return nil
	}
	return s.startWriting(ctx)
}
