// Package wal stores one replica's Raft log in a directory of segment files.
//
// # Files
//
// A segment, such as 0000000007.seg, is a sequence of frames with checksums. The first frame is a header, which names
// the entry after which the segment continues the log. The others hold consecutive entries, or a new term and vote.
// Frames are never rewritten. To replace conflicting entries, to install a snapshot, and after a restart or a failed
// write, the log begins a new segment.
//
// Zeros may follow the last frame, to make small writes faster. They are no valid frame, so neither they nor the size of
// the file say where the log should end. Only the next header and the file "synced" do.
//
// The checksums after the header start from a random salt, so that no message body can pass for a frame when
// [StoredRecords] searches a damaged segment. A log has one salt. Every header and the file "synced" hold it, so it survives
// the loss of any of them. A log of format 3 has none. [Open] continues it in format 4, and leaves its segments as they are.
//
// The file "synced" records how much of the log is known to be on stable storage. It is overwritten after each fsync, but
// seldom synced itself, so it may lag behind. An unreadable frame within the recorded length is damage. Beyond that
// length, it is the torn end of a write that was never acknowledged.
//
// # Invariants
//
//   - Whatever a [Log] returns is on stable storage, including the directory entry of its segment.
//   - Every segment but the last is intact up to the length that the next header states.
//   - Memory holds a bounded cache of the newest entries, and one index element for each block of the log.
//
// # Concurrency
//
// Calls to [Log.Save] must not overlap, and neither must calls to [Log.Prune]. The other methods may be called at any
// time, and never wait for a write. Reads open the segments by name, so they may even overlap or follow [Log.Close].
package wal
