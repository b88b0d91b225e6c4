package change

import "errors"

// Errors shared by the core, storage and the cluster.
var (
	ErrCorrupt         = errors.New("stored data is unreadable")
	ErrDiskFull        = errors.New("disk is nearly full") // publishes fail, but consumers continue
	ErrInvalidArgument = errors.New("argument is not valid")
	ErrNotPrimary      = errors.New("node is not primary")
	ErrStopped         = errors.New("node has stopped") // a commit failed, or the node was closed
	ErrTooLarge        = errors.New("message is too large")
)
