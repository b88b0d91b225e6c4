package admin

import (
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

func scheduleDefinition(s core.NamedSchedule) adminapi.ScheduleDefinition {
	return adminapi.ScheduleDefinition{Name: s.Name, ScheduleRequest: adminapi.ScheduleRequest{
		Cron: s.Cron, Dialect: s.Dialect, Zone: s.Zone, Queue: s.Queue, Topic: s.Topic, Message: apiNewMessage(s.Message),
	}}
}

// scheduleGrowth is what an import adds to the named schedules.
type scheduleGrowth struct {
	count int
	bytes int64
}

// planSchedules plans the file's schedules, after its queues have been planned.
func (im *queueImport) planSchedules(ctx context.Context, list []adminapi.ScheduleDefinition) error {
	if len(list) == 0 {
		return nil
	}
	schedules, err := im.engine.Schedules()
	if err != nil {
		return im.text.locate("/schedules", err)
	}
	listed := map[string]bool{}
	var growth scheduleGrowth
	for i, d := range list {
		pointer := fmt.Sprint("/schedules/", i)
		err := errListedTwice
		if !listed[d.Name] {
			err = im.planSchedule(ctx, schedules, pointer, d, &growth)
		}
		if err != nil {
			return im.text.locate(pointer, err)
		}
		listed[d.Name] = true
	}
	if err := schedules.CheckRoom(growth.count, growth.bytes); err != nil {
		return im.text.locate("/schedules", err)
	}
	return nil
}

// planSchedule plans to store d unless it equals the stored schedule.
func (im *queueImport) planSchedule(
	ctx context.Context, schedules *core.Schedules, pointer string, d adminapi.ScheduleDefinition, growth *scheduleGrowth,
) error {
	old, err := schedules.Named(ctx, d.Name)
	isNew := errors.Is(err, core.ErrNoSchedule)
	if err != nil && !isNew {
		return err
	}
	d.Dialect = importedDialect(&d.ScheduleRequest, old.Dialect)
	s, m, err := im.coreSchedule(d)
	if err != nil {
		return err
	}
	d.Message = apiNewMessage(m) // a file can spell the same message in several ways
	if !isNew && reflect.DeepEqual(d, scheduleDefinition(old)) {
		return nil
	}
	if err := im.checkScheduledMessage(ctx, s.Queue, &m); err != nil {
		return err
	}
	change := "update schedule "
	before := new(scheduleDefinition(old).ScheduleRequest)
	if isNew {
		change = "create schedule "
		before = nil
		growth.count++
	}
	growth.bytes += int64(max(0, (&core.NamedSchedule{Schedule: s, Message: m}).SizeBytes()-len(old.Message.Body)))
	addChange(im.out, adminapi.ChangeDetail{Change: change + d.Name, Values: compareSchedules(before, &d.ScheduleRequest)})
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
