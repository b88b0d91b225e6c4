package storage

// Metrics is a snapshot of storage statistics. Counters start at zero on Open.
type Metrics struct {
	Failed bool // see DB.Err

	Commits        uint64 // changes applied
	CommittedBytes uint64 // total size of the applied batches
	Syncs          uint64 // WAL fsyncs

	// Bytes written to each kind of file. Their sum divided by CommittedBytes is the write amplification.
	LogBytesWritten        uint64
	FlushBytesWritten      uint64
	CompactionBytesWritten uint64

	DiskBytes     uint64 // disk usage, including WAL files kept for recycling
	LiveLogBytes  uint64 // WAL bytes that a restart would replay
	MemTableBytes uint64
	CacheBytes    uint64
	CacheHits     int64
	CacheMisses   int64

	Flushes             int64
	Compactions         int64
	CompactionDebtBytes uint64
	ReadAmplification   int // tables that a read may have to check
	Tables              int64
	TombstoneCount      uint64 // estimated number of deletion markers in tables

	DiskFreeBytes  uint64 // 0 if unknown
	DiskTotalBytes uint64
	DiskFull       bool // publishes are rejected for lack of space; see Options.MinFreeBytes and Options.MaxBytes

	Damaged       bool // see DB.Damaged
	ScrubbedBytes uint64
	ScrubPasses   uint64 // number of times the scrub has checked all tables and found no damage

	SpaceWaits       uint64 // writes that ran out of space
	WriteStalls      uint64
	BackgroundErrors uint64 // failed flush and compaction attempts
	Corruptions      uint64 // corrupt blocks or records encountered
	// MisusedDeletes should always be 0. Pebble's SingleDelete requires a key that was written exactly once, and this
	// field counts the calls that may have broken that rule.
	MisusedDeletes uint64

	DiscardedLogBytes uint64 // size of the incomplete WAL tail that Open discarded
}

// Metrics returns the current statistics. After a failure or Close, the statistics that come from Pebble are zero.
func (d *DB) Metrics() Metrics {
	m := Metrics{
		Commits:           d.commits.Load(),
		CommittedBytes:    d.committedBytes.Load(),
		Syncs:             d.guard.logSyncs.Load(),
		DiskFreeBytes:     d.watch.free.Load(),
		DiskTotalBytes:    d.watch.total.Load(),
		DiskFull:          d.watch.needsSpace(),
		Damaged:           d.Damage() != nil,
		ScrubbedBytes:     d.damage.scrubbedBytes.Load(),
		ScrubPasses:       d.damage.scrubPasses.Load(),
		SpaceWaits:        d.guard.waits.Load(),
		WriteStalls:       d.events.stalls.Load(),
		BackgroundErrors:  d.events.backgroundErrors.Load(),
		Corruptions:       d.events.corruptions.Load(),
		DiscardedLogBytes: d.discardedBytes,
		MisusedDeletes:    d.events.misusedDeletes.Load(),
	}
	if m.Failed = d.Err() != nil; m.Failed || !d.beginRead() {
		return m
	}
	defer d.endRead()
	p := d.pebble.Metrics()
	total := p.Total()
	m.LogBytesWritten = p.WAL.BytesWritten
	// Add up the bytes of each level instead of using Pebble's total, whose count of flushed bytes also includes WAL
	// writes.
	for i := range p.Levels {
		l := &p.Levels[i]
		m.FlushBytesWritten += l.TableBytesFlushed + l.BlobBytesFlushed
		m.CompactionBytesWritten += l.TableBytesCompacted + l.BlobBytesCompacted
	}
	m.DiskBytes = p.DiskSpaceUsage()
	m.LiveLogBytes = p.WAL.Size
	m.MemTableBytes = p.MemTable.Size
	m.CacheBytes = uint64(p.BlockCache.Size)
	m.CacheHits = p.BlockCache.Hits
	m.CacheMisses = p.BlockCache.Misses
	m.Flushes = p.Flush.Count
	m.Compactions = p.Compact.Count
	m.CompactionDebtBytes = p.Compact.EstimatedDebt
	m.ReadAmplification = p.ReadAmp()
	m.Tables = total.TablesCount
	m.TombstoneCount = p.Keys.TombstoneCount
	return m
}
