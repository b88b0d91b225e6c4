package core

import "context"

// StoreUncheckedSchedule stores a schedule that is due at once, as another node would have accepted it.
func (c *Client) StoreUncheckedSchedule(ctx context.Context, s Schedule) error {
	valid := s
	valid.Zone = ""
	op, trace, err := c.prepareSchedule(valid, Message{})
	trace.end(err)
	if err != nil {
		return err
	}
	op.msg = (&storedSchedule{Schedule: s}).encode(Message{})
	op.schedule.due = c.engine.Now() + 1
	tx := c.Begin()
	if err := tx.add(op, 1); err != nil {
		return err
	}
	tx.sends++
	_, err = tx.Commit(ctx)
	return err
}

// SchedulesOf is like Engine.Schedules on the home shard.
func SchedulesOf(e *Engine) *Schedules { return e.schedules }
