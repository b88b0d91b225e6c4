//go:build !linux

package filewatch

// writers finds nothing, because this platform does not report when a file is closed.
type writers struct{}

func (*writers) unfinished([]string) map[string]bool { return nil }

func (*writers) close() {}
