// Package birthtime distinguishes a file or directory from a copy of it.
//
// The file system records when each file was created, and no tool can carry that time over to a copy. The time
// survives a rename, a change of owner and a mount on another machine. It also survives a snapshot of the whole disk,
// so such a snapshot looks like the original.
package birthtime

// Time is the creation time of a file or directory in Unix nanoseconds. It is 0 if the system does not report one.
type Time int64

// Differs reports whether t and u are known to belong to different files.
func (t Time) Differs(u Time) bool { return t != 0 && u != 0 && t != u }
