package definitions

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"iter"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// chunkBytes is the size at which a write that need not be atomic is divided.
const chunkBytes = 1 << 20

// Options configures a Store. The zero value gives a standalone store that keeps its entries only in memory.
type Options struct {
	// Audit, if set, is called on the writer for each entry that changes after the start. The address
	// comes from WithRemote, and may be nil.
	Audit func(Entry, net.Addr)
	// Admit, if set, is called on the writer before it stores a new value, and may refuse it. A new cluster starts without
	// the entries of its files that are refused.
	Admit func(Entry) error
	// Retire, if set, is called on the writer with the names for which Reused is true. It must stop what their former holders
	// have set up.
	Retire  func(ctx context.Context, users []string) error
	Keys    *Keyring
	Cluster *Cluster // nil on a standalone broker
	Logger  *slog.Logger
	Now     func() time.Time // the default is time.Now
}

// Storage holds the records of one shard.
type Storage interface {
	// Scan calls visit for every record, until visit fails. The function may keep the value.
	Scan(visit func(name string, value []byte) error) error
	// Write stores all records or none, and waits until they are durable. A nil value deletes its record.
	Write(records map[string][]byte) error
}

// noStorage is the Storage of a standalone Store until Open is called.
type noStorage struct{}

func (noStorage) Scan(func(string, []byte) error) error { return nil }
func (noStorage) Write(map[string][]byte) error         { return nil }

// Store holds a node's copy of the definitions. It is safe for concurrent use.
type Store struct {
	table
	opts    Options
	feed    feed
	storage atomic.Pointer[Storage] // nil unless the node is a primary
	leading atomic.Bool             // on a shard other than 0, set from Open until Detach
	terms   atomic.Uint64           // counts the calls of Open

	writerOrigin atomic.Pointer[string]    // from the writer's latest response; may be nil
	lastResponse atomic.Pointer[time.Time] // when the writer last responded to any request; may be nil
	offers       offerSet
	retiring     sync.Mutex // held by RetireFormerHolders

	writing lock // held while the records change
	trusted bool // the node has records, and they are not those of another cluster; guarded by writing
	// unstored holds the records that have arrived since Open and are not stored yet. It is nil on shard 0, and guarded by
	// writing.
	unstored  map[Key]*record
	setPrefix string // that of the current recordSet; guarded by writing
	// lastContact is the response.PrimaryContact of the latest refusal, or nil if the writer has not refused this node's origin.
	// It is guarded by writing.
	lastContact *uint64
}

// New returns an empty store.
func New(o Options) *Store {
	o.Keys = cmp.Or(o.Keys, new(Keyring))
	o.Logger = cmp.Or(o.Logger, slog.Default())
	if o.Now == nil {
		o.Now = time.Now
	}
	s := &Store{opts: o, writing: make(lock, 1)}
	s.clustered = o.Cluster != nil
	s.records = map[Kind]map[string]*record{}
	s.entries = map[Kind]map[string]*Entry{}
	s.feed.reset(0)
	if !s.clustered {
		s.Attach(noStorage{})
	}
	return s
}

// lock is a mutex whose wait can be canceled. Its capacity is 1.
type lock chan struct{}

func (l lock) do(ctx context.Context, f func() error) error {
	select {
	case l <- struct{}{}:
		defer func() { <-l }()
		return f()
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", ErrUnavailable, ctx.Err())
	}
}

// Open starts a term. It puts the stored records into effect, and stores those that only this node has. The writer also
// seeds a new cluster. Call Open before the engine starts, so that no outdated policy can discard a message, and then
// call Attach, or Detach if the engine fails to start.
func (s *Store) Open(ctx context.Context, storage Storage) error {
	return s.writing.do(ctx, func() error {
		set, err := currentSet(storage)
		if err != nil {
			return err
		}
		stored, err := s.scan(set)
		if err == nil && s.clustered {
			err = s.forkIfRenamed(set, stored)
		} else if err == nil {
			stored, err = s.dropFileRecords(set, stored)
		}
		if err != nil {
			return err
		}
		s.terms.Add(1)
		s.setPrefix = set.prefix
		s.lastContact = nil
		// The store decides to which cluster its messages belong. An empty one takes no origin that the writer has given up.
		if originsDiffer(originID(stored), s.Origin()) {
			s.trusted = false
		} else if len(stored) == 0 && s.CheckOrigin() != nil {
			s.trusted = false
		}
		s.merge(stored)
		if !s.clustered {
			s.recallFollowed()
		}
		if err := writeChunks(set, s.missingFrom(stored)); err != nil {
			return err
		}
		if !s.onHomeShard() {
			s.unstored = map[Key]*record{}
			s.leading.Store(true)
			return nil
		}
		s.storage.Store(&storage)
		defer s.Detach()
		return s.startWriting(ctx)
	})
}

// startWriting prepares the writer after it has loaded or replaced its records. The caller holds s.writing.
func (s *Store) startWriting(ctx context.Context) error {
	_, digest := s.state()
	s.feed.reset(digest)
	s.offers.clear()
	var err error
	if s.clustered {
		err = s.seed(ctx)
	} else {
		err = s.followFiles()
	}
	if err != nil {
		return err
	}
	if err := s.rememberExternal(); err != nil {
		return err
	}
	if err := s.proveOrigin(ctx); err != nil {
		return err
	}
	return s.reseal(ctx)
}

// Attach makes the store write to the storage of a running term, until Detach is called.
func (s *Store) Attach(storage Storage) { s.storage.Store(&storage) }

// Detach ends a term. The entries stay in effect.
func (s *Store) Detach() {
	s.storage.Store(nil)
	s.leading.Store(false)
	s.offers.clear()
	s.feed.wake()
}

func (s *Store) onHomeShard() bool { return !s.clustered || s.opts.Cluster.Shard == 0 }

func (s *Store) isWriter() bool { return s.onHomeShard() && s.storage.Load() != nil }

var errNotWriter = fmt.Errorf("%w: this node is not the primary of shard 0", ErrUnavailable)

// asWriter calls f with s.writing held, if this node is the writer.
func (s *Store) asWriter(ctx context.Context, f func() error) error {
	return s.writing.do(ctx, func() error {
		if !s.isWriter() {
			return errNotWriter
		}
		return f()
	})
}

// scan returns the stored records. It decodes only those that differ from the ones in memory.
func (s *Store) scan(storage Storage) (stored []*record, err error) {
	err = storage.Scan(func(storedName string, value []byte) (err error) {
		kind, name, _ := strings.Cut(storedName, "/")
		r := s.record(Key{Kind(kind), name})
		if r == nil || !bytes.Equal(r.encoded, value) {
			r, err = decodeRecord(value, s.opts.Keys)
		}
		stored = append(stored, r)
		return err
	})
	return stored, err
}

// newer returns the records that supersede this node's.
func (s *Store) newer(records []*record) []*record {
	return slices.DeleteFunc(slices.Clone(records), func(r *record) bool { return !r.supersedes(s.record(r.Key)) })
}

// merge puts into effect, and returns, the records that supersede this node's. The first call must pass a complete copy.
func (s *Store) merge(records []*record) []*record {
	if s.trusted {
		records = s.newer(records)
	}
	s.install(records, !s.trusted)
	s.trusted = true
	return records
}

// missingFrom returns this node's records that a complete copy does not have.
func (s *Store) missingFrom(other []*record) []*record {
	has := make(map[uint64]bool, len(other))
	for _, r := range other {
		has[r.sum] = true
	}
	return s.selectRecords(func(r *record) bool { return !has[r.sum] })
}

// nextVersion returns the version and time of a new write. Versions start at the clock, so that a writer that was
// restored from a backup does not repeat the versions that it has lost.
func (s *Store) nextVersion() (uint64, time.Time) {
	now := s.opts.Now().UTC().Truncate(time.Millisecond)
	version, _ := s.state()
	return max(version, seedVersion, uint64(max(0, now.UnixMilli()))) + 1, now
}

// commit encodes, stores and publishes new records. The caller is the writer, and holds s.writing.
func (s *Store) commit(ctx context.Context, batch []*record, atomically bool) error {
	for _, r := range batch {
		if err := s.admit(r.Entry); err != nil {
			return err
		}
		if err := r.encode(s.opts.Keys); err != nil {
			return err
		}
	}
	holders := s.holderRecords(s.holdersAfter(batch)) // first, so that no removal is stored without them
	if err := s.publish(append(holders, batch...), atomically); err != nil {
		return err
	}
	for _, r := range batch {
		if r.Version != seedVersion && r.Rewrites == 0 {
			s.audit(ctx, r.Entry)
		}
	}
	return nil
}

func (s *Store) admit(e Entry) error {
	if s.opts.Admit == nil || e.Removed() {
		return nil
	}
	return s.opts.Admit(e)
}

type remoteKey struct{}

// WithRemote returns a context for Store.Apply that gives the caller's address to Options.Audit.
func WithRemote(ctx context.Context, remote net.Addr) context.Context {
	return context.WithValue(ctx, remoteKey{}, remote)
}

func (s *Store) audit(ctx context.Context, e Entry) {
	if s.opts.Audit != nil {
		remote, _ := ctx.Value(remoteKey{}).(net.Addr)
		s.opts.Audit(e, remote)
	}
}

// publish stores records, puts them into effect and offers them to the followers. The wait for the storage cannot be
// canceled, because memory and storage would then differ.
func (s *Store) publish(batch []*record, atomically bool) (err error) {
	switch storage := s.storage.Load(); {
	case storage == nil:
		return errNotWriter
	case len(batch) == 0:
		return nil
	case atomically:
		err = writeAll(recordSet{*storage, s.setPrefix}, batch)
	default:
		err = writeChunks(recordSet{*storage, s.setPrefix}, batch)
	}
	if err != nil {
		return err
	}
	s.install(batch, false)
	if s.clustered {
		_, digest := s.state()
		s.feed.append(batch, digest)
	}
	return nil
}

var errTooLarge = fmt.Errorf("%w: too many changes", ErrInvalid)

func writeAll(storage Storage, batch []*record) error {
	records := make(map[string][]byte, len(batch))
	size := 0
	for _, r := range batch {
		records[r.storedName()] = r.encoded
		size += len(r.Name) + len(r.encoded)
	}
	if size > MaxWriteBytes {
		return fmt.Errorf("%w: they take %d bytes, but one request may store at most %d; divide them",
			errTooLarge, size, MaxWriteBytes)
	}
	return storage.Write(records)
}

func writeChunks(storage Storage, batch []*record) error {
	for chunk := range chunks(batch) {
		if err := writeAll(storage, chunk); err != nil {
			return err
		}
	}
	return nil
}

// chunks divides records into parts of about chunkBytes.
func chunks(batch []*record) iter.Seq[[]*record] {
	return func(yield func([]*record) bool) {
		for rest := batch; len(rest) > 0; {
			n := 0
			for size := 0; n < len(rest) && size < chunkBytes; n++ {
				size += len(rest[n].encoded)
			}
			if !yield(rest[:n]) {
				return
			}
			rest = rest[n:]
		}
	}
}

// reseal encrypts with the current key the access keys that use another, so that the other can be retired.
func (s *Store) reseal(ctx context.Context) error {
	batch := s.selectRecords(func(r *record) bool { return r.oldKey })
	for i, r := range batch {
		batch[i] = r.rewrite()
	}
	return s.commit(ctx, batch, false)
}
