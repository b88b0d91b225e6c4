package core

import (
	"strings"

	"github.com/leasemq/broker/core/activity"
)

// ReportDeliveries shows the messages that a frontend has sent to its client in the traces that follow that client.
func ReportDeliveries(to *activity.Source, queue string, sent []Delivery) {
	if !to.Traced() {
		return
	}
	for i := range sent {
		d := &sent[i]
		e := activity.Event{
			Kind:      activity.Deliver,
			Queue:     queue,
			Topic:     string(d.Topic),
			MessageID: d.ID.String(),
			Sequence:  uint64(d.Receipt.Ref.Seq),
			Bytes:     len(d.Body),
		}
		if d.Redelivered {
			e.Detail = "redelivered"
		}
		to.Report(e)
	}
}

// publishReporter returns the function that reports the outcome of publishing m.
func (c *Client) publishReporter(to Target, m *Message) func(error) {
	e := activity.Event{
		Kind:      activity.Publish,
		Queue:     strings.Clone(to.Queue),
		Topic:     strings.Clone(to.Topic),
		MessageID: m.ID.String(),
		Bytes:     len(m.Body),
	}
	if to.Retain {
		e.Detail = "retained"
	}
	return func(err error) {
		if err != nil {
			e.MessageID = ""
			e.Reason = err.Error()
		}
		c.Activity.Report(e)
	}
}

// reportSettlements reports settlements when they are requested. If one fails, the frontend then reports a refusal.
func (c *Client) reportSettlements(queue, detail string, settlements ...Settlement) {
	if !c.Activity.Traced() {
		return
	}
	for _, s := range settlements {
		if s.Handle != "" {
			// An invalid handle, or another shard's, shows no sequence.
			s.Receipt, _ = c.engine.receipts.ParseHandle(s.Handle)
		}
		e := activity.Event{
			Kind:     activity.Reject,
			Queue:    strings.Clone(queue),
			Sequence: uint64(s.Receipt.Ref.Seq),
			Detail:   detail,
		}
		switch s.Action {
		case SettleDelete:
			e.Kind = activity.Acknowledge
		case SettleExtend:
			e.Kind = activity.Extend
			e.Detail = "visible in " + s.Delay.String()
		case SettleRelease, SettleUnseen:
			e.Kind = activity.Release
		case SettleRolledBack:
			e.Detail = "rolled back"
		}
		c.Activity.Report(e)
	}
}
