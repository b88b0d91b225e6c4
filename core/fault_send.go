package core

import (
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/fault"
	"github.com/leasemq/broker/core/quota"
)

// The errors of injected faults wrap those that every frontend already maps. The verb %.0w wraps without adding text.
var (
	errSendRefused  = fmt.Errorf("%w: the send was throttled%.0w%.0w", fault.ErrInjected, ErrQuota, quota.ErrRate)
	errResponseLost = fmt.Errorf("%w: the response was lost%.0w", fault.ErrInjected, ErrOutcomeUnknown)
	// AWS reports throttling as the sender's fault, and an application need not retry a batch entry that is marked so.
	errEntryRefused = fmt.Errorf("%w: the entry was not stored%.0w", fault.ErrInjected, ErrShardUnavailable)
)

// SendFaults applies a test's rules to one request that sends messages. The nil value injects no fault.
type SendFaults struct {
	client  *Client
	to      Target
	decided bool // Refuse has been called
}

// SendFaults returns nil unless a test has added a rule that fails sends to the destination.
//
// Publishing never injects a fault by itself. A frontend calls SendFaults only for a client's own send, and only if the
// client waits for the result and can send again. Any other message would be lost.
func (c *Client) SendFaults(to Target) *SendFaults {
	if c.engine.controls == nil || c.RemoteLink {
		return nil
	}
	rules := &c.engine.controls.faults
	applies := rules.Applies(fault.Refuse, to.Queue, to.Topic) || rules.Applies(fault.LoseResponse, to.Queue, to.Topic)
	if !applies || !c.maySendTo(to) {
		return nil
	}
	// The names may point into a network buffer.
	return &SendFaults{client: c, to: Target{Queue: strings.Clone(to.Queue), Topic: strings.Clone(to.Topic)}}
}

// maySendTo reports whether to is an application's destination that c may write to. A fault must not hide a denial.
func (c *Client) maySendTo(to Target) bool {
	if to.Queue == "" {
		return c.checkTopic(access.Write, to.Topic) == nil
	}
	return !c.ReservedQueue(to.Queue) && c.checkQueue(access.Write, to.Queue) == nil
}

// Refuse returns an error that wraps quota.ErrRate if the request must fail without storing anything. Call it before
// publishing. Only the first call can fail, because a frontend may create a missing queue and publish again.
func (f *SendFaults) Refuse() error {
	if f == nil || f.decided {
		return nil
	}
	f.decided = true
	if f.fire(fault.Refuse, MessageID{}) {
		return errSendRefused
	}
	return nil
}

// RefuseEntries is like Refuse for a batch whose entries fail singly. It returns nil, or one result per message. After a
// refusal, the rest of that message group fails too, which keeps its order. Publish the other messages together.
func (f *SendFaults) RefuseEntries(msgs []Message) []error {
	if f == nil {
		return nil
	}
	errs := make([]error, len(msgs))
	var refusedGroups []string
	for i := range msgs {
		group := msgs[i].Group
		followsRefusal := group != "" && slices.Contains(refusedGroups, group)
		if followsRefusal || f.fire(fault.Refuse, MessageID{}) {
			errs[i] = errEntryRefused
			refusedGroups = append(refusedGroups, group)
		}
	}
	return errs
}

// LoseResponse returns the error to report for a send or batch entry that has ended with err. It may replace nil with
// an error that wraps ErrOutcomeUnknown. The optional results identify the message in the log. It does not block.
func (f *SendFaults) LoseResponse(err error, results ...Published) error {
	if f == nil || err != nil {
		return err
	}
	var id MessageID
	if len(results) > 0 {
		id = results[0].ID
	}
	if f.fire(fault.LoseResponse, id) {
		return errResponseLost
	}
	return nil
}

func (f *SendFaults) fire(kind fault.Kind, id MessageID) bool {
	controls := f.client.engine.controls
	_, fired := controls.faults.Fire(kind, f.to.Queue, f.to.Topic)
	if fired {
		f.client.faulted.Store(true)
		controls.reportFault(kind, f.to, id, f.client.receiver())
	}
	return fired
}

// RefuseWith makes the commit call f.Refuse, unless the transaction repeats one that is already stored; see Deduplicate.
// Refusing that one would tell its sender that nothing was stored.
func (t *Tx) RefuseWith(f *SendFaults) { t.faults = f }
