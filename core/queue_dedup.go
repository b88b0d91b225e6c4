package core

import (
	"crypto/sha256"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
)

// dedupKey is the hash of a deduplication id within its scope.
type dedupKey [16]byte

// pendingDedup is an entry of the overlay: decided, not yet durable.
type pendingDedup struct {
	dedupEntry
	batch uint64
}

const (
	minuteMS     = 60_000
	dedupMinutes = int64(dedupWindow/time.Minute) + 1 // buckets that the window can touch
)

// dedupHash hashes m's deduplication id. What the id is unique in is part of it:
// the queue, by its incarnation in the stored key, or queue and group.
func dedupHash(cfg *QueueConfig, m *Message) dedupKey {
	b := make([]byte, 0, len(m.Group)+1+len(m.DedupID))
	if cfg.DedupScope == DedupGroup {
		b = append(b, m.Group...)
	}
	b = append(append(b, 0), m.DedupID...)
	sum := sha256.Sum256(b)
	return dedupKey(sum[:16])
}

// dedupOverlay holds the deduplication entries of one queue that are not durable yet.
type dedupOverlay map[dedupKey]pendingDedup

// durable drops the entries that batch n has stored.
func (o dedupOverlay) durable(n uint64, keys []dedupKey) {
	for _, k := range keys {
		if o[k].batch == n {
			delete(o, k)
		}
	}
}

// findDuplicates marks the drafts that repeat an earlier send, or one before
// them in the batch. It returns how many are new, their size, and the newest
// group that a duplicate's answer has to wait for.
func (o dedupOverlay) findDuplicates(x *dedupIndex, qid QID, pending []pendingMessage) (fresh int, size int64, waitFor uint64, err error) {
	var batch map[dedupKey]*pendingMessage
	now := x.clock.Now() // drafts may be from before: what was sent meanwhile counts
	for i := range pending {
		d := &pending[i]
		d.original, d.sameAs = nil, nil
		if p, ok := o[d.dedup]; ok && d.at-p.sentAt < dedupWindow.Milliseconds() {
			d.original, waitFor = &p.dedupEntry, max(waitFor, p.batch)
			continue
		}
		if d.original, err = x.find(qid, d.dedup, max(d.at, now)); err != nil {
			return 0, 0, 0, err
		}
		if d.original != nil {
			continue
		}
		if len(pending) > 1 {
			if first := batch[d.dedup]; first != nil {
				d.sameAs = first
				continue
			}
			if batch == nil {
				batch = make(map[dedupKey]*pendingMessage)
			}
			batch[d.dedup] = d
		}
		fresh++
		size += d.counted
	}
	return fresh, size, waitFor, nil
}

// rememberDedup stores the id of a first send with the send itself.
func (o *dedupOverlay) add(x *dedupIndex, batch *commitBatch, qid QID, d *pendingMessage) {
	entry := dedupEntry{seq: d.seq, id: d.id, sentAt: d.at}
	if *o == nil {
		*o = make(dedupOverlay)
	}
	(*o)[d.dedup] = pendingDedup{dedupEntry: entry, batch: batch.n}
	minute := uint32(d.at / minuteMS)
	x.filter.add(minute, qid, d.dedup)
	key := d.dedup
	batch.put(change.Edit{Kind: change.EditPutDedup, Ref: Ref{QID: qid}, Minute: minute, Key: key[:], Value: entry.append(make([]byte, 0, 33))})
	x.arm()
}

// dedupFilter says which minutes may hold an id: a Bloom filter a minute, about
// 1.5 bytes an id. Minutes from before this process are unknown: they always
// may.
type dedupFilter struct {
	mu      sync.Mutex
	from    uint32 // first minute that is known
	minutes map[uint32]*bloom
}

// bloom is a chain of filters of bloomKeys each.
type bloom struct {
	blocks []*[bloomWords]uint64
	n      int // keys in the last block
}

const (
	bloomKeys   = 1 << 16
	bloomBits   = 12 * bloomKeys
	bloomWords  = bloomBits / 64
	bloomHashes = 6
)

// bits calls visit with the positions of a key until it returns false.
func (k dedupKey) bits(q QID, visit func(word, bit uint32) bool) bool {
	h1, h2 := uint32(q), uint32(q>>32)
	for i := 0; i < 16; i += 8 {
		h1 = (h1 ^ (uint32(k[i]) | uint32(k[i+1])<<8 | uint32(k[i+2])<<16 | uint32(k[i+3])<<24)) * 0x9e3779b1
		h2 = (h2 ^ (uint32(k[i+4]) | uint32(k[i+5])<<8 | uint32(k[i+6])<<16 | uint32(k[i+7])<<24)) * 0x85ebca6b
	}
	h2 |= 1
	for range bloomHashes {
		p := h1 % bloomBits
		if !visit(p/64, p%64) {
			return false
		}
		h1 += h2
	}
	return true
}

func (f *dedupFilter) add(minute uint32, q QID, k dedupKey) {
	f.mu.Lock()
	defer f.mu.Unlock()
	b := f.minutes[minute]
	if b == nil {
		b = &bloom{}
		f.minutes[minute] = b
	}
	if len(b.blocks) == 0 || b.n == bloomKeys {
		b.blocks, b.n = append(b.blocks, new([bloomWords]uint64)), 0
	}
	block := b.blocks[len(b.blocks)-1]
	b.n++
	k.bits(q, func(word, bit uint32) bool { block[word] |= 1 << bit; return true })
}

func (f *dedupFilter) maybe(minute uint32, q QID, k dedupKey) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if minute < f.from {
		return true
	}
	b := f.minutes[minute]
	if b == nil {
		return false
	}
	for _, block := range b.blocks {
		if k.bits(q, func(word, bit uint32) bool { return block[word]&(1<<bit) != 0 }) {
			return true
		}
	}
	return false
}

// dedupIndex looks up and expires the stored deduplication entries of all queues.
type dedupIndex struct {
	store change.Catalog
	seq   *sequencer
	clock *clock.Clock
	life  *lifecycle

	filter dedupFilter
	timer  *time.Timer
	armed  atomic.Bool
}

// start finds out which minutes storage knows.
func (x *dedupIndex) start() error {
	// The minute that is running may have entries of the process before.
	x.filter.from = uint32(x.clock.Now()/minuteMS) + 1
	x.filter.minutes = make(map[uint32]*bloom)
	x.timer = time.AfterFunc(time.Hour, x.expire)
	x.timer.Stop()
	_, ok, err := x.store.DedupFrom()
	if err != nil {
		return err
	}
	if ok {
		x.armed.Store(true)
		x.timer.Reset(time.Minute)
	} else {
		x.filter.from = 0
	}
	return nil
}

// storedDedup looks an id up in storage. The filter spares nearly all look-ups
// that would find nothing.
func (x *dedupIndex) find(qid QID, k dedupKey, now int64) (*dedupEntry, error) {
	last := now / minuteMS
	for m := last; m > last-dedupMinutes && m > 0; m-- {
		if !x.filter.maybe(uint32(m), qid, k) {
			continue
		}
		b, err := x.store.Dedup(uint32(m), qid, k)
		if err != nil {
			return nil, err
		}
		if b == nil {
			continue
		}
		d, err := decodeDedup(b)
		if err != nil {
			return nil, err
		}
		if now-d.sentAt < dedupWindow.Milliseconds() {
			return &d, nil
		}
	}
	return nil, nil
}

// arm makes sure that the ids of a send are dropped some time.
func (x *dedupIndex) arm() {
	if x.armed.CompareAndSwap(false, true) {
		x.timer.Reset(dedupWindow + time.Minute)
	}
}

// expire removes the minutes that are over, with one range deletion.
func (x *dedupIndex) expire() {
	if x.life.stopped() {
		return
	}
	below := uint32(x.clock.Now()/minuteMS - dedupMinutes + 1)
	x.filter.mu.Lock()
	maps.DeleteFunc(x.filter.minutes, func(m uint32, _ *bloom) bool { return m < below })
	live := len(x.filter.minutes) > 0
	x.filter.mu.Unlock()
	from, ok, err := x.store.DedupFrom()
	if err != nil {
		x.life.logError("deduplication ids", err)
	}
	if ok && from < below {
		_, _ = x.seq.write(change.Edit{Kind: change.EditDropDedup, Minute: below}) // fails only on shutdown
	}
	x.armed.Store(live || ok)
	if live || ok {
		x.timer.Reset(time.Minute)
	}
}
