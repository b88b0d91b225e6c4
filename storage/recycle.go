package storage

// pageBytes is the unit in which the operating system usually writes a file to disk.
const pageBytes = 4 << 10

// sectorBytes is the smallest unit of which a power failure can keep one and lose the next.
const sectorBytes = 512

// guessableBytes is how much of the end of a record could equal old data by chance. The odds for more are below 1 in 4 billion.
const guessableBytes = 3

// clearAheadBytes is how many zeros an extra fsync covers, so that the next records need none.
const clearAheadBytes = 64 << 10

// clearOldData overwrites with zeros the old data that could follow any of the given chunks in a reused WAL file.
//
// The old data can be the middle of a message body. After a crash, replay would take a valid chunk in that body for the
// next record. A power failure can keep a chunk and lose the next sector. If that would expose old data, the zeros are
// synced before the chunks are written.
func (f *guardedFile) clearOldData(chunks []byte) error {
	exposed := false
	next := f.offset
	for chunk := range walChunks(chunks) {
		next += int64(len(chunk))
		if sector, ok := f.exposingSector(next); ok {
			exposed = true
			f.clear(min(next, sector), clearAheadBytes)
		}
	}
	f.clear(f.offset+int64(len(chunks)), 2*walHeaderBytes) // a scan also looks behind an unreadable header
	if exposed {
		return f.syncLog()
	}
	return nil
}

// exposingSector returns the start of the sector whose loss would leave old data in the type of a header at the given
// offset, and yet leave the previous chunk intact. The first sector of a block is harmless, because it starts with a header.
func (f *guardedFile) exposingSector(header int64) (sector int64, ok bool) {
	typeOffset := header + manifestHeaderBytes - 1
	sector = typeOffset / sectorBytes * sectorBytes
	isOld := sector >= f.clearedDurably && sector < f.recycled
	return sector, isOld && header-sector <= guessableBytes && sector%recordBlockBytes != 0
}

// clear writes zeros over n bytes of old data at the given offset. They continue to the end of the page, which the disk must
// write anyway. An error is left to the write that follows, as in extend.
func (f *guardedFile) clear(offset, n int64) {
	needed := min(offset+n, f.recycled)
	if needed <= max(offset, f.cleared) {
		return
	}
	end := min((needed+pageBytes-1)/pageBytes*pageBytes, f.recycled)
	if _, err := f.File.WriteAt(f.guard.zeroPages[:end-offset], offset); err == nil {
		f.cleared = end
	}
}
