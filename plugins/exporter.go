package plugins

import "context"

// An Exporter is a plugin whose stored objects are part of "broker definitions export" and "import". Its methods are
// called only on the primary of shard 0.
type Exporter interface {
	// Export returns the objects as JSON values, in a stable order and without secrets.
	Export(ctx context.Context) ([][]byte, error)
	// Import creates or updates one object, and describes what it changed and what it left out. With dryRun, it changes
	// nothing, but returns the same results. An error for an invalid object wraps core.ErrInvalidArgument. If it
	// mentions the path of a field, such as "subscriptions[2]", the operator is shown that field's line.
	Import(ctx context.Context, object []byte, dryRun bool) (changes, warnings []string, err error)
}
