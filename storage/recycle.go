package storage

// pageBytes is the unit in which the operating system usually writes a file to disk.
const pageBytes = 4 << 10

// sectorBytes is the smallest unit of which a power failure can keep one and lose the next.
const sectorBytes = 512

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
		if f.exposesOldData(next) {
			exposed = true
			f.clear(next)
		}
	}
	f.clear(f.offset + int64(len(chunks)))
	if exposed {
		return f.syncLog()
	}
	return nil
}

// exposesOldData reports whether a power failure could leave old data in the type of a header at the given offset, while
// keeping everything before that header. That is harmless at the end of a block, because a block starts with a header.
func (f *guardedFile) exposesOldData(header int64) bool {
	sector := (header + sectorBytes - 1) / sectorBytes * sectorBytes
	isOld := sector >= f.clearedDurably && sector < f.recycled
	return isOld && sector-header < manifestHeaderBytes && sector%recordBlockBytes != 0
}

// clear writes zeros over the old data at the given offset. The zeros cover two headers, because a scan also looks behind
// an unreadable one. They continue to the end of the page, which the disk must write anyway.
//
// Write errors are ignored, as in extend.
func (f *guardedFile) clear(offset int64) {
	needed := min(offset+2*walHeaderBytes, f.recycled)
	if needed <= max(offset, f.cleared) {
		return
	}
	f.cleared = min((needed+pageBytes-1)/pageBytes*pageBytes, f.recycled)
	_, _ = f.File.WriteAt(f.guard.zeroPages[:f.cleared-offset], offset)
}
