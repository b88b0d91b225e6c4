package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/definitions"
)

// exportSchedules returns the named schedules. Those of clients are like delayed messages, and are not definitions.
func (a *backend) exportSchedules(ctx context.Context) (named []adminapi.ScheduleDefinition, _ error) {
	all, err := a.client.Schedules(ctx)
	for _, s := range all {
		if s.ByClient {
			continue
		}
		named = append(named, adminapi.ScheduleDefinition{Name: s.Name, ScheduleRequest: adminapi.ScheduleRequest{
			Cron: s.Cron, Dialect: s.Dialect, Zone: s.Zone,
			Queue: s.Queue, Topic: s.Topic, Message: apiNewMessage(s.Message),
		}})
	}
	return named, err
}

// planSchedules plans the file's schedules, after its queues have been planned.
func (im *queueImport) planSchedules(ctx context.Context, list []adminapi.ScheduleDefinition) error {
	if len(list) == 0 {
		return nil
	}
	stored, err := im.exportSchedules(ctx)
	if err != nil {
		return err
	}
	existing := map[string]*adminapi.ScheduleDefinition{}
	for _, d := range stored {
		existing[d.Name] = &d
	}
	listed := map[string]bool{}
	for i, d := range list {
		pointer := fmt.Sprint("/schedules/", i)
		err := errListedTwice
		if !listed[d.Name] {
			err = im.planSchedule(ctx, pointer, d, existing[d.Name])
		}
		if err != nil {
			return im.text.locate(pointer, err)
		}
		listed[d.Name] = true
	}
	return nil
}

// planSchedule plans to store d unless it equals old, which is nil for a new schedule.
func (im *queueImport) planSchedule(
	ctx context.Context, pointer string, d adminapi.ScheduleDefinition, old *adminapi.ScheduleDefinition,
) error {
	d.Dialect = importedDialect(&d.ScheduleRequest, cmp.Or(old, &d).Dialect)
	s, m, err := im.coreSchedule(d)
	if err != nil {
		return err
	}
	d.Message = apiNewMessage(m) // a file can spell the same message in several ways
	if reflect.DeepEqual(&d, old) {
		return nil
	}
	if err := im.checkScheduledMessage(ctx, s.Queue, &m); err != nil {
		return err
	}
	change := "update schedule "
	if old == nil {
		change = "create schedule "
	}
	im.out.Changes = append(im.out.Changes, change+d.Name)
	im.out.Warnings = append(im.out.Warnings, match.Hints("schedule "+d.Name, match.TopicHint(d.Topic))...)
	im.schedules = append(im.schedules, &importStep{pointer: pointer, run: func(ctx context.Context) error {
		_, err := im.client.PutSchedule(ctx, s, m)
		return err
	}})
	return nil
}

// checkScheduledMessage checks that m will suit its queue after the import. The queue is empty for a topic.
func (im *queueImport) checkScheduledMessage(ctx context.Context, queue string, m *core.Message) error {
	cfg := im.configs[queue].after
	if queue != "" && !im.listed[queue] {
		q, err := im.client.Queue(ctx, queue)
		if errors.Is(err, core.ErrNoQueue) {
			err = fmt.Errorf("%w: the queue %.300q neither exists nor is in the file", definitions.ErrInvalid, queue)
		}
		if err != nil {
			return withHint(err, match.QueueHint(queue))
		}
		cfg = q.Config
	}
	switch {
	case cfg.Kind == settings.KindFIFO && m.Group == "":
		return fmt.Errorf("%w: the FIFO queue %s requires message.group", definitions.ErrInvalid, queue)
	case len(m.Body) > im.client.MaxBodyBytes(), cfg.MaxMessageBytes > 0 && int64(m.SizeBytes()) > cfg.MaxMessageBytes:
		return fmt.Errorf("%w: the message exceeds max_message_size", definitions.ErrInvalid)
	}
	return nil
}
