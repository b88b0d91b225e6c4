// Package birthtime tells a directory from a copy of it.
//
// The file system records when each directory was created, and no tool can carry that time over to a copy. The time
// survives a rename, a change of owner and a mount on another machine. It also survives a snapshot of the whole disk,
// so such a snapshot cannot be told from the original.
package birthtime

// Time is the creation time of a directory in Unix nanoseconds. It is 0 if the system does not report one.
type Time int64

// Differs reports whether t and u are known to belong to different directories.
func (t Time) Differs(u Time) bool { return t != 0 && u != 0 && t != u }
