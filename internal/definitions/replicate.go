package definitions

import (
	"cmp"
	"context"
	"encoding/json/v2"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/internal/wait"
)

const (
	followerWait  = 2 * time.Second // how long a write waits for the other nodes
	watchTime     = 5 * time.Second // how long the writer holds a request that waits for a change
	syncTimeout   = time.Minute     // enough for a complete copy on a slow link
	retryInterval = 200 * time.Millisecond

	responseTimeout      = watchTime + time.Second // an idle writer responds once per watchTime
	foreignRetryInterval = time.Second             // replaces retryInterval while the writer has another origin
)

// Cluster describes a node's place in its cluster.
type Cluster struct {
	Name    string // of the cluster
	Node    string
	Shard   int
	Witness bool
	// Call passes a request to Store.Handle on the primary of shard 0. The connection must be authenticated and encrypted.
	Call func(ctx context.Context, request []byte) (response []byte, err error)
	// Peers lists the other nodes and shards. It is called on the writer.
	Peers func() []Peer
	// Discards names the queues of which this shard would discard messages under other policies. It is called on a primary.
	Discards func(ctx context.Context, policies []Entry) (queues []string, err error)
}

// Peer is a node or a shard that should apply every write.
type Peer struct {
	Node  string // empty for a shard
	Shard int
	Alive bool // a write does not wait for other peers
}

// copyState describes a follower's records.
type copyState struct {
	Node   string `json:"node"`
	Shard  int    `json:"shard"`
	Digest uint64 `json:"digest"`
	Stored bool   `json:"stored"` // the follower is a primary, and has stored them
	Origin string `json:"origin,omitempty"`
}

// request is a follower's message to the writer.
type request struct {
	From     copyState `json:"from"`
	Watch    bool      `json:"watch,omitzero"`     // only wait until the writer's records differ
	Complete bool      `json:"complete,omitzero"`  // send all records
	Returned [][]byte  `json:"returned,omitempty"` // records that the writer has lost
	Keys     [][]byte  `json:"keys,omitempty"`     // from Keyring.offer

	// These fields count only if the two origins differ.
	Replace bool     `json:"replace,omitzero"` // send all records, which will replace the follower's
	Offer   [][]byte `json:"offer,omitempty"`  // all records of a primary; see response.WantsOffer
}

type response struct {
	Records  [][]byte `json:"records,omitempty"`
	Complete bool     `json:"complete,omitzero"` // these are all records
	Keys     [][]byte `json:"keys,omitempty"`    // from Keyring.offer
	Origin   string   `json:"origin,omitempty"`

	// These fields are set only if the two origins differ.
	Refused    bool `json:"refused,omitzero"` // the writer has ignored the returned records
	WantsOffer bool `json:"wants_offer,omitzero"`
	// PrimaryContact is a random number that changes whenever the primary of the follower's shard confirms that it stores the
	// writer's records. It is 0 until that happens in this term.
	PrimaryContact uint64 `json:"primary_contact,omitzero"`
}

// Handle serves a request that another node has passed to Cluster.Call.
func (s *Store) Handle(ctx context.Context, message []byte) ([]byte, error) {
	var in request
	if err := json.Unmarshal(message, &in); err != nil {
		return nil, err
	}
	s.feed.confirm(in.From)
	if in.Watch {
		ctx, cancel := context.WithTimeout(ctx, watchTime)
		defer cancel()
		s.feed.await(ctx, func() bool { return s.feed.last().digest != in.From.Digest })
		return json.Marshal(response{})
	}
	var out response
	err := s.asWriter(ctx, func() (err error) {
		out, err = s.respond(ctx, in)
		out.Origin = s.Origin()
		out.Keys = s.opts.Keys.offer(true)
		return err
	})
	if err != nil {
		return nil, err
	}
	return json.Marshal(out)
}

func (s *Store) respond(ctx context.Context, in request) (out response, err error) {
	s.acceptKeys(in.Keys)
	if in.From.Stored && in.From.Shard != 0 {
		if !originsDiffer(in.From.Origin, s.Origin()) {
			s.offers.remove(in.From.Shard)
		} else if out.WantsOffer, err = s.considerOffer(in); err != nil {
			return out, err
		}
	}
	if originsDiffer(in.From.Origin, s.Origin()) {
		out.Refused = true
		out.PrimaryContact = s.feed.contact(in.From.Shard)
		if in.Replace {
			out.Records = encodings(s.allRecords())
			out.Complete = true
		}
		return out, nil
	}
	returned, err := s.decodeAll(in.Returned)
	if err != nil {
		return out, err
	}
	if returned = s.newer(returned); len(returned) > 0 {
		if err := s.publish(returned, false); err != nil {
			return out, err
		}
		s.opts.Logger.Warn("took newer definitions back from another node",
			"from", in.From.Node, "entries", len(returned))
	}
	records, known := s.feed.since(in.From.Digest)
	complete := in.Complete || !known
	if complete {
		records = s.allRecords()
	}
	return response{Records: encodings(records), Complete: complete}, nil
}

// acceptKeys takes another node's keys, and decrypts the access keys that need them. The caller holds s.writing.
func (s *Store) acceptKeys(offered [][]byte) {
	if s.opts.Keys.accept(offered) {
		records, _ := s.decodeAll(encodings(s.selectRecords((*record).unreadable))) // they have been decoded before
		s.install(records, false)
	}
}

func encodings(records []*record) (all [][]byte) {
	for _, r := range records {
		all = append(all, r.encoded)
	}
	return all
}

func (s *Store) decodeAll(all [][]byte) (records []*record, err error) {
	for _, b := range all {
		r, err := decodeRecord(b, s.opts.Keys)
		if err != nil {
			return nil, err
		}
		records = append(records, r)
	}
	return records, nil
}

// awaitOthers waits briefly until the followers have the latest write, and returns those that do not.
func (s *Store) awaitOthers(ctx context.Context) (shards []int, nodes []string) {
	if !s.clustered {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, followerWait)
	defer cancel()
	number := s.feed.last().number
	pending := s.opts.Cluster.Peers()
	s.feed.await(ctx, func() bool {
		pending = slices.DeleteFunc(pending, func(p Peer) bool { return s.feed.has(p, number) })
		return !s.isWriter() || !slices.ContainsFunc(pending, func(p Peer) bool { return p.Alive })
	})
	for _, p := range pending {
		if p.Node == "" {
			shards = append(shards, p.Shard)
		} else {
			nodes = append(nodes, p.Node)
		}
	}
	slices.Sort(shards)
	slices.Sort(nodes)
	return shards, nodes
}

// Follow keeps a cluster node's copy current until ctx is canceled.
func (s *Store) Follow(ctx context.Context) {
	for ctx.Err() == nil {
		if err := s.followOnce(ctx); errors.Is(err, errForeign) {
			wait.For(ctx.Done(), foreignRetryInterval)
		} else if err != nil {
			s.opts.Logger.Debug("following the definitions failed", "error", err)
			wait.For(ctx.Done(), retryInterval)
		}
	}
}

func (s *Store) followOnce(ctx context.Context) error {
	syncCtx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	if err := s.Sync(syncCtx); err != nil {
		return err
	}
	ctx, cancel = context.WithTimeout(ctx, 2*watchTime)
	defer cancel()
	if s.isWriter() {
		s.feed.await(ctx, func() bool { return !s.isWriter() })
		return nil
	}
	_, err := s.call(ctx, request{Watch: true})
	return err
}

// WriterResponds reports whether the writer has responded within responseTimeout.
func (s *Store) WriterResponds() bool {
	last := s.lastResponse.Load()
	return last != nil && time.Since(*last) < responseTimeout
}

// ReadReplicated puts into effect the newer records in a replica of the storage of this shard's primary. It is for a standby
// that cannot call the writer, and does nothing on a primary.
//
// Unless the replica has caught up, it supplies neither the node's first records nor those of another origin, because they
// may list removed users.
func (s *Store) ReadReplicated(ctx context.Context, storage Storage, caughtUp bool) error {
	return s.writing.do(ctx, func() error {
		if s.isWriter() || s.leading.Load() {
			return nil
		}
		set, err := currentSet(storage)
		if err != nil {
			return err
		}
		stored, err := s.scan(set)
		if err != nil || len(stored) == 0 {
			return err
		}
		if !s.trusted || originsDiffer(originID(stored), s.Origin()) {
			if !caughtUp {
				return nil
			}
			s.trusted = false
		}
		s.merge(stored)
		return nil
	})
}

// HasAny reports whether storage has a record of one of the kinds, even that of a removed entry.
func HasAny(storage Storage, kinds []Kind) (found bool, err error) {
	set, err := currentSet(storage)
	if err != nil {
		return false, err
	}
	err = set.Scan(func(name string, _ []byte) error {
		kind, _, _ := strings.Cut(name, "/")
		found = found || slices.Contains(kinds, Kind(kind))
		return nil
	})
	return found, err
}

// SyncIfNew calls Sync if this node has no records from the writer yet. It then has none, or those of a restored backup,
// which may list removed users or those of another cluster.
func (s *Store) SyncIfNew(ctx context.Context) (err error) {
	version, _ := s.state()
	origin := s.record(originKey())
	restored := origin != nil && origin.Version == restoredVersion
	if version == 0 || restored {
		err = s.Sync(ctx)
	}
	return err
}

// Sync exchanges records with the writer. When it succeeds, this node has every write that was confirmed before the call,
// and the writer has every record of this node. A standalone broker updates its records after its files have changed.
func (s *Store) Sync(ctx context.Context) error {
	if !s.clustered {
		return s.asWriter(ctx, s.followFiles)
	}
	if s.isWriter() {
		return s.asWriter(ctx, func() error { return nil }) // waits for Open
	}
	first, lost, err := s.exchange(ctx, request{})
	if errors.Is(err, errForeign) && first.Refused {
		first, lost, err = s.reconcile(ctx, first)
	}
	if err == nil && len(lost) > 0 {
		_, _, err = s.exchange(ctx, request{From: copyState{Origin: first.Origin}, Returned: encodings(lost)})
	}
	return err
}

// reconcile follows a response from a writer with another origin, and has the same results as exchange. A primary offers its
// records. Any other node takes the writer's records once it knows that its own shard stores them.
func (s *Store) reconcile(ctx context.Context, refusal response) (out response, lost []*record, err error) {
	var in request
	err = s.writing.do(ctx, func() error {
		// Only a contact between two refusals counts, because an earlier one may have come from the shard's former volumes.
		contact := refusal.PrimaryContact
		first := s.lastContact == nil
		newContact := !first && contact != 0 && contact != *s.lastContact
		shardFollows := s.onHomeShard() || newContact
		s.lastContact = &contact
		switch {
		case refusal.WantsOffer:
			in.Offer = encodings(s.allRecords())
		case shardFollows && !s.leading.Load():
			in.Replace = true
		default:
			return foreignError(s.opts.Cluster.Shard)
		}
		return nil
	})
	if err != nil {
		return out, nil, err
	}
	return s.exchange(ctx, in)
}

// exchange calls the writer and applies the records in its response. It also returns the records that the writer lacks.
func (s *Store) exchange(ctx context.Context, in request) (out response, lost []*record, err error) {
	terms := s.terms.Load()
	if out, err = s.call(ctx, in); err != nil {
		return out, nil, err
	}
	err = s.writing.do(ctx, func() error {
		if s.onHomeShard() && s.terms.Load() != terms {
			return errors.New("this node has become the writer")
		}
		s.acceptKeys(out.Keys)
		all, err := s.decodeAll(out.Records)
		if err != nil {
			return err
		}
		s.writerOrigin.Store(new(out.Origin))
		if out.Refused || originsDiffer(s.Origin(), out.Origin) {
			// Open or another exchange may have overtaken the decision to replace the records.
			if !in.Replace || !out.Complete || s.lastContact == nil || s.leading.Load() || s.terms.Load() != terms {
				// A primary offers only records that it has stored.
				if err := s.storeCopy(nil); err != nil {
					return err
				}
				return foreignError(s.opts.Cluster.Shard)
			}
			s.trusted = false
			clear(s.unstored)
		}
		s.lastContact = nil
		// The records take effect before they are stored, so that a slow or full disk cannot delay a revocation.
		records := s.merge(all)
		if out.Complete {
			lost = s.missingFrom(all)
		}
		return s.storeCopy(records)
	})
	return out, lost, err
}

// storeCopy stores new records if this node is the primary of a shard other than 0.
func (s *Store) storeCopy(records []*record) error {
	if s.unstored == nil {
		return nil
	}
	for _, r := range records {
		s.unstored[r.Key] = r
	}
	storage := s.storage.Load()
	if storage == nil {
		return nil
	}
	err := writeChunks(recordSet{*storage, s.setPrefix}, slices.Collect(maps.Values(s.unstored)))
	if err == nil {
		s.unstored = map[Key]*record{}
	}
	return err
}

// call sends a request to the writer. It fills in the sender, but keeps an origin that the caller has set.
func (s *Store) call(ctx context.Context, in request) (out response, err error) {
	self := s.opts.Cluster
	err = s.writing.do(ctx, func() error { // with the lock, the subscribers have everything that the digest covers
		_, digest := s.state()
		in.From = copyState{
			Node: self.Node, Shard: self.Shard, Digest: digest, Origin: cmp.Or(in.From.Origin, s.Origin()),
			Stored: s.storage.Load() != nil && len(s.unstored) == 0,
		}
		in.Complete = !s.trusted
		in.Keys = s.opts.Keys.offer(false)
		return nil
	})
	if err != nil {
		return out, err
	}
	message, err := self.Call(ctx, marshal(in))
	if err != nil {
		return out, err
	}
	s.lastResponse.Store(new(time.Now()))
	err = json.Unmarshal(message, &out)
	return out, err
}
