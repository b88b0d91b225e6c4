package admin

import (
	"errors"
	"fmt"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/queuesettings"
)

func apiQueue(q core.Queue) Queue {
	out := Queue{
		Name:       q.Name,
		Kind:       enumName(q.Config.Kind, kindNames()),
		CreatedAt:  fromMillis(q.CreatedAt),
		ModifiedAt: fromMillis(q.ModifiedAt),
		Settings:   queuesettings.Of(q.Config),
		Origins:    queuesettings.Origins(q.Config),
	}
	if !q.Placement.HomeOnly() {
		out.Placement = &Placement{Sends: q.Placement.Sends, Partitions: q.Placement.Partitions}
	}
	return out
}

// parseSettings decodes the queue settings in a request.
func parseSettings(b []byte) (Settings, error) {
	s, err := queuesettings.ParseRequest(b)
	if err != nil && !errors.Is(err, core.ErrInvalidConfig) {
		err = fmt.Errorf("%w: %w", errBadRequest, err)
	}
	return s, err
}

// checkKind enforces rules that the engine does not check itself:
//   - Memory queues cannot be configured.
//   - Only FIFO queues may have deduplication settings.
//   - FIFO queues always record deliveries synchronously.
func checkKind(c core.QueueConfig) error {
	switch {
	case c.Kind == core.KindMemory:
		return fmt.Errorf("%w: a memory queue belongs to a session and cannot be changed", core.ErrInvalidConfig)
	case c.Kind == core.KindFIFO && c.DeliveryRecords != core.DeliveryRecordsSync:
		return fmt.Errorf("%w: delivery_records must be sync for a FIFO queue", core.ErrInvalidConfig)
	case c.Kind != core.KindFIFO && (c.ContentDedup || c.DedupScope != core.DedupQueue):
		return fmt.Errorf("%w: content_dedup and dedup_scope require a FIFO queue", core.ErrInvalidConfig)
	}
	return nil
}
