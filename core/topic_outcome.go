package core

import (
	"cmp"
	"slices"

	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/tap"
)

// reasonDuplicate is the reason of a copy that a FIFO queue or topic has seen before. It is not a discard.Reason, because
// nothing is lost.
const reasonDuplicate = "duplicate"

// maxListedOutcomes limits the outcomes that one operation keeps for taps, which have room for about as many. Further
// outcomes are only counted.
const maxListedOutcomes = 1 << 15

// outcomeLog records what one attempt of a publish does for each subscription. It is nil unless a tap or a trace is open,
// and its methods then do nothing.
//
// A copy is tentative until its queue has checked it; see resolve. All other outcomes are final at once.
type outcomeLog struct {
	fan       *fanout
	list      *queueOpsList
	routing   []tap.Routing // one per message; nil unless a tap watches the topic
	tentative []tentativeCopy
	deferred  []*binding
	events    []activity.Event // for the traces of queues
}

type tentativeCopy struct {
	queueCopy
	binding *binding
	message int  // index in fanout.msgs
	stored  bool // the queue is stored
}

type queueCopy struct {
	queue string
	id    MessageID
}

// newOutcomeLog returns the log for an attempt of f, or nil if no tap or trace could show it.
func newOutcomeLog(f *fanout, l *queueOpsList) *outcomeLog {
	e := f.engine
	// Taps have seen a deferred message when it was first published.
	tapped := e.taps.Active() && f.publish.deferred == nil && e.taps.Watches(f.publish.Topic, f.isReserved())
	if !tapped && !e.activity.Active() {
		return nil
	}
	o := &outcomeLog{fan: f, list: l}
	if tapped {
		o.routing = make([]tap.Routing, len(f.msgs))
	}
	return o
}

func (f *fanout) isReserved() bool { return f.engine.names.reservedTopic(f.publish.Topic) }

// follows reports whether anyone is interested in the outcomes for a queue.
func (o *outcomeLog) follows(queue string) bool {
	return o != nil && (o.routing != nil || o.fan.engine.activity.TracesQueue(queue))
}

// add records a final outcome of message i for b. A delayed message has its outcomes when it is published again.
func (o *outcomeLog) add(i int, b *binding, outcome tap.Outcome) {
	if o.fan.isScheduled(i) || b.describesTopic() {
		return
	}
	outcome.Filter = b.Filter
	if outcome.Queue == "" {
		outcome.Queue = b.Queue
	}
	if b.session != nil && b.session.client != nil { // the name of a memory queue does not identify the subscriber
		subscriber := b.session.client.receiver()
		outcome.Client = cmp.Or(subscriber.ClientID, subscriber.Remote)
	}
	if o.routing != nil && o.routing[i].Add(outcome, o.list.listedOutcomes < maxListedOutcomes) {
		o.list.listedOutcomes++
	}
	if o.fan.engine.activity.TracesQueue(outcome.Queue) {
		o.addEvent(i, outcome)
	}
}

// addToAll is like add for every message.
func (o *outcomeLog) addToAll(b *binding, outcome tap.Outcome) {
	for i := range o.fan.msgs {
		o.add(i, b, outcome)
	}
}

// addEvent keeps what a queue's trace would not show otherwise: a message that was not selected, and the published ID of
// a copy that has its own.
func (o *outcomeLog) addEvent(i int, outcome tap.Outcome) {
	published := o.fan.base[i].id.String()
	event := activity.Event{Queue: outcome.Queue, Topic: eventName(o.fan.publish.Topic)}
	switch {
	case outcome.Result == tap.NotSelected:
		event.Kind = activity.NotSelected
		event.MessageID = published
		event.Reason = outcome.Reason
		event.Detail = tap.Clip(outcome.Selector)
	case outcome.Result == tap.Copied && outcome.MessageID != published:
		event.Kind = activity.Copied
		event.MessageID = outcome.MessageID
		event.Detail = "published as " + published
	default:
		return
	}
	o.events = append(o.events, event)
}

// addTentative records a copy of message i that its queue has yet to check.
func (o *outcomeLog) addTentative(i int, b *binding, q *queue, id MessageID) {
	if o.follows(q.name) {
		o.tentative = append(o.tentative, tentativeCopy{queueCopy{q.name, id}, b, i, q.memory == nil})
	}
}

// broadcast records that a broadcast lists the queue of b for message i, without having checked the copy.
func (o *outcomeLog) broadcast(i int, b *binding) {
	if !o.follows(b.Queue) {
		return
	}
	if d := &o.fan.base[i]; d.size.bytes <= int64(b.acceptedBytes.Load()) {
		o.add(i, b, tap.Outcome{Result: tap.Copied, MessageID: d.id.String()})
	} else {
		o.add(i, b, tap.Outcome{Result: tap.Pending, Reason: "broadcast"})
	}
}

// deferAll records that a worker is to offer every message to b.
func (o *outcomeLog) deferAll(b *binding) {
	if o != nil && o.routing != nil {
		o.deferred = append(o.deferred, b)
	}
}

// notSelected records that the selector or filter policy of b has rejected message i.
func (o *outcomeLog) notSelected(i int, b *binding) {
	switch {
	case !o.follows(b.Queue):
	case b.subscribed != nil:
		o.add(i, b, tap.Outcome{Result: tap.NotSelected, Reason: "filter_policy", Selector: b.subscribed.FilterPolicy})
	default:
		o.add(i, b, tap.Outcome{Result: tap.NotSelected, Reason: "selector", Selector: b.Options.Selector})
	}
}

// notAccepted records that the options of b have rejected every message; see BindingOptions.accepts.
func (o *outcomeLog) notAccepted(b *binding) {
	if !o.follows(b.Queue) {
		return
	}
	p := o.fan.publish
	anyPublisher := b.Options
	anyPublisher.NoLocal = ""
	switch {
	case anyPublisher.accepts(p):
		o.addToAll(b, tap.Outcome{Result: tap.NotSelected, Reason: "no_local"})
	case b.Options.Accept == AcceptAll:
		o.addToAll(b, tap.Outcome{Result: tap.NotSelected, Reason: "selector", Selector: b.Options.Selector})
	case o.fan.engine.offline(b): // a connected subscriber has a second binding for these messages
		o.addToAll(b, tap.Outcome{Result: tap.NotSelected, Reason: "qos_0_while_offline"})
	}
}

// discarded records that b gets no copy of message i.
func (o *outcomeLog) discarded(i int, b *binding, reason discard.Reason) {
	if o.follows(b.Queue) {
		o.add(i, b, tap.Outcome{Result: tap.Discarded, Reason: reason.String()})
	}
}

// discardedAll is like discarded for every message.
func (o *outcomeLog) discardedAll(b *binding, reason discard.Reason) {
	if o.follows(b.Queue) {
		o.addToAll(b, tap.Outcome{Result: tap.Discarded, Reason: reason.String()})
	}
}

// addDenied records the bindings whose users may not read the topic, except for queues that another binding serves.
// The served bindings must be sorted by queue ID. The stopped ones are those whose users may read none of their topics.
func (o *outcomeLog) addDenied(denied, served, stopped []*binding) {
	for _, b := range denied {
		_, isServed := slices.BinarySearchFunc(served, b, compareQueueIDs)
		if isServed && b.subscribed == nil {
			continue
		}
		o.discardedAll(b, discard.Denied)
		// noteDeniedCopies reports a stopped binding to the traces, so do not report it twice.
		if !o.fan.engine.activity.TracesQueue(b.Queue) || slices.Contains(stopped, b) {
			continue
		}
		for i := range o.fan.base {
			if !o.fan.isScheduled(i) {
				o.events = append(o.events, activity.Event{
					Kind: activity.Discarded, Queue: b.Queue, Topic: eventName(o.fan.publish.Topic),
					MessageID: o.fan.base[i].id.String(), Reason: discard.Denied.String(),
				})
			}
		}
	}
}

// refuseStored records that the disk is too full for the copies of stored queues.
func (o *outcomeLog) refuseStored() {
	if o == nil {
		return
	}
	o.tentative = slices.DeleteFunc(o.tentative, func(c tentativeCopy) bool {
		if c.stored {
			o.discarded(c.message, c.binding, discard.Refused)
		}
		return c.stored
	})
	for _, b := range o.deferred {
		o.discardedAll(b, discard.Refused)
	}
	o.deferred = nil
}

// skippedCopies returns the reason for each copy that does not enter its queue. The parts must have been checked.
func skippedCopies(parts []queueOps) map[queueCopy]string {
	reasons := make(map[queueCopy]string)
	for i := range parts {
		for j := range parts[i].pending {
			d := &parts[i].pending[j]
			key := queueCopy{parts[i].q.name, d.id}
			switch {
			case d.skip == skipDuplicate || d.isDuplicate():
				reasons[key] = reasonDuplicate
			case d.skip == skipFull:
				reasons[key] = discard.Overflow.String()
			case d.skip == skipTooLarge:
				reasons[key] = discard.TooLarge.String()
			case d.skip == skipGone:
				reasons[key] = discard.NoQueue.String()
			}
		}
	}
	return reasons
}

// resolve makes the tentative copies final, given the result of skippedCopies.
func (o *outcomeLog) resolve(skipped map[queueCopy]string) {
	for _, c := range o.tentative {
		outcome := tap.Outcome{Result: tap.Copied, Queue: c.queue, MessageID: c.id.String()}
		if reason := skipped[c.queueCopy]; reason != "" {
			outcome = tap.Outcome{Result: tap.Discarded, Queue: c.queue, Reason: reason}
		} else if c.queue != c.binding.Queue {
			outcome.Reason = "dead_letter"
		}
		o.add(c.message, c.binding, outcome)
	}
	o.tentative = o.tentative[:0]
}

// resolveDeferred is like resolve for the deferred bindings, whose user's copy queue may have refused a message.
func (o *outcomeLog) resolveDeferred(skipped map[queueCopy]string) {
	for _, b := range o.deferred {
		copyQueue := o.list.deferral.joined[b.payer].queue
		for i := range o.fan.base {
			if reason := skipped[queueCopy{copyQueue, o.fan.base[i].id}]; reason != "" {
				o.add(i, b, tap.Outcome{Result: tap.Discarded, Reason: reason})
			} else {
				o.add(i, b, tap.Outcome{Result: tap.Pending, Reason: "deferred"})
			}
		}
	}
}

// skipped returns the result of skippedCopies for the whole operation, which it computes only once.
func (l *queueOpsList) skipped() map[queueCopy]string {
	if l.skippedCopies == nil {
		l.skippedCopies = skippedCopies(l.parts)
	}
	return l.skippedCopies
}

// traceOutcomes reports the outcomes of an accepted operation to the traces. Call it before the batch can commit, so that
// activity.Copied precedes activity.Enqueued.
func (l *queueOpsList) traceOutcomes() {
	if len(l.outcomes) == 0 || !l.publisher.engine.activity.Active() {
		return
	}
	hub := l.publisher.engine.activity
	for _, o := range l.outcomes {
		if len(o.tentative) > 0 {
			o.resolve(l.skipped())
		}
		for _, event := range o.events {
			if hub.Admit(event.Queue) {
				hub.ReportQueue(event)
			}
		}
	}
}

// offerToTaps shows the messages of an accepted operation to the taps.
func (o *outcomeLog) offerToTaps() {
	if o.routing == nil {
		return
	}
	o.resolve(o.list.skipped())
	o.resolveDeferred(o.list.skipped())
	f := o.fan
	for i := range o.routing {
		if f.isScheduled(i) {
			continue
		}
		if f.isDuplicate(i) { // the FIFO topic itself has seen the message before
			o.routing[i].DiscardCopies(reasonDuplicate)
		}
		o.routing[i].Finish()
		f.engine.taps.Offer(tap.Message{
			Topic: f.publish.Topic, Reserved: f.isReserved(), Record: f.base[i].rec, Routing: o.routing[i],
		})
	}
}
