package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
)

// checkSpelling refuses queue names that have the spelling of another protocol, such as /queue/orders. It accepts the
// names of existing queues, and the stored ones, so that settings can always be written back. Topics and the names in
// files get only a warning.
func (a *backend) checkSpelling(ctx context.Context, names, stored []string) error {
	for _, name := range names {
		hint := match.QueueHint(name)
		if hint == "" || slices.Contains(stored, name) {
			continue
		}
		if _, err := a.client.Queue(ctx, name); errors.Is(err, core.ErrNoQueue) {
			return fmt.Errorf("%w: %s", core.ErrInvalidName, hint)
		}
	}
	return nil
}

// withHint adds a hint, which may be empty, to the text of err.
func withHint(err error, hint string) error {
	if hint == "" {
		return err
	}
	return fmt.Errorf("%w; %s", err, hint)
}
