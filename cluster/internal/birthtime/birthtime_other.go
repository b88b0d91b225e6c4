//go:build !linux

package birthtime

// Of returns 0, because creation times are read only on Linux.
func Of(string) Time { return 0 }
