package amqp

import (
	"cmp"
	"math"
	"slices"
	"unsafe"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/push"
)

// delivery is a message that the broker has sent.
type delivery struct {
	id       int64 // the low 32 bits are the delivery ID
	consumer *consumer
	receipt  core.Receipt
	header
	rolledBack bool // a rollback has undone its outcome, so the application has seen it
}

// header is what the broker has told the client about a message.
type header struct {
	expiresAt  int64  // when the client may consider the message expired, in Unix milliseconds; 0 for never
	count      uint32 // of earlier deliveries
	retry      bool   // see destination.Retries
	replayable bool   // see destination.Replayable
}

// deliveryBytes estimates the memory of an unsettled delivery, including the spare capacity of its list.
const deliveryBytes = 2 * int(unsafe.Sizeof(delivery{}))

// writtenDelivery is a settled transfer whose message is deleted once the output up to end has reached the socket.
type writtenDelivery struct {
	delivery
	end int64
}

// deliveries lists a session's unsettled deliveries in the order of their IDs.
type deliveries []delivery

// index returns the position of the first delivery whose ID is not below id.
func (l deliveries) index(id int64) int {
	i, _ := slices.BinarySearchFunc(l, id, func(d delivery, id int64) int { return cmp.Compare(d.id, id) })
	return i
}

// takeRange removes and returns the deliveries from first to last. It never loops over the range itself.
func (l *deliveries) takeRange(first, last int64) deliveries {
	all := *l
	i := l.index(first)
	j := l.index(last + 1)
	taken := slices.Clone(all[i:j])
	if i < len(all)-j { // move the shorter side
		copy(all[j-i:], all[:i])
		clear(all[:j-i])
		*l = all[j-i:]
	} else {
		*l = slices.Delete(all, i, j)
	}
	l.shrink()
	return taken
}

// merge adds deliveries, which must be in order too.
func (l *deliveries) merge(added deliveries) {
	old := len(*l)
	*l = append(*l, added...)
	for i, d := range slices.Backward(added) {
		at := (*l)[:old].index(d.id)
		copy((*l)[at+i+1:], (*l)[at:old])
		(*l)[at+i] = d
		old = at
	}
}

// takeOf removes and returns a consumer's deliveries.
func (l *deliveries) takeOf(k *consumer) (taken deliveries) {
	from := l.index(k.firstDelivery)
	rest := slices.DeleteFunc((*l)[from:], func(d delivery) bool {
		if d.consumer == k {
			taken = append(taken, d)
		}
		return d.consumer == k
	})
	*l = (*l)[:from+len(rest)]
	l.shrink()
	return taken
}

// shrink frees the capacity that the connection is no longer charged for.
func (l *deliveries) shrink() {
	if cap(*l) > 4*len(*l)+push.MaxBatch {
		*l = append(deliveries(nil), *l...)
	}
}

// trackLocked accounts for a delivery that is added to the session's list. The time is in Unix milliseconds.
func (k *consumer) trackLocked(now int64) {
	k.conn.Account.Add(deliveryBytes)
	if k.unacked == 0 {
		k.activeAt = now
	}
	if k.leased {
		k.unacked++
	}
}

// untrackLocked accounts for a delivery that has been taken from the session's list.
func (k *consumer) untrackLocked() {
	k.conn.Account.Add(-deliveryBytes)
	if k.leased {
		k.unacked--
	}
}

// outcome is what the client has decided about a delivery.
type outcome struct {
	delivery
	action core.SettleAction // SettlePoison stands for Subscription.GiveUp
	cause  string            // of a rejection
}

// maxCauseBytes is how much of a rejection's description a dead letter keeps.
const maxCauseBytes = 1 << 10

// decide returns the outcome of d for a delivery state. The time is in Unix milliseconds.
func (d delivery) decide(state *wire.State, cause string, now int64) outcome {
	switch poison := state.Outcome == wire.TypeRejected || state.Undeliverable; {
	case state.Outcome == wire.TypeAccepted:
		return outcome{d, core.SettleDelete, ""}
	case poison && d.expiresAt != 0 && now >= d.expiresAt: // Qpid JMS reports an expired message in this way too
		return outcome{d, core.SettleExpired, ""}
	case poison:
		return outcome{d, core.SettlePoison, cause}
	case state.Outcome == wire.TypeReleased, state.Outcome == wire.TypeModified && !state.Failed:
		return outcome{d, core.SettleUnseen, ""}
	}
	return outcome{d, core.SettleReject, ""}
}

func (o *outcome) settlement() core.Settlement {
	s := core.Settlement{Action: o.action}
	if o.action == core.SettlePoison {
		s = o.consumer.subscription.GiveUp(o.cause)
	}
	s.Receipt = o.receipt
	return s
}

// disposition handles a disposition frame. Outside a transaction, it ignores unknown delivery IDs.
func (s *session) disposition(f *wire.Disposition) error {
	c := s.conn
	state := &f.State
	undecided := !f.Settled && (state.Outcome < wire.TypeAccepted || state.Outcome > wire.TypeModified)
	if !f.Receiver || undecided {
		return nil // it is about the client's own sends, or has a state that is not an outcome
	}
	span := f.Last.Or(f.First) - f.First
	if span > math.MaxInt32 {
		return fail(wire.InvalidField, "a disposition's last delivery %d precedes its first, %d", f.Last.N, f.First)
	}

	var tx *transaction
	if state.Transaction != nil {
		var err error
		tx, err = c.findTx(state.Transaction)
		if err != nil && f.Settled && c.mayHaveDeclared(state.Transaction) {
			state = &wire.State{} // the client repeats an outcome that ended with its transaction
		} else if err != nil {
			return err
		}
	}

	now := c.server.broker.Now()
	cause := ""
	if state.Error.Condition != "" {
		cause = state.Error.Error()
		cause = string([]byte(cause[:min(len(cause), maxCauseBytes)]))
	}

	c.Lock()
	// The frame has only the low 32 bits of the IDs, so count back from the next ID.
	first := s.nextDelivery - int64(uint32(s.nextDelivery)-f.First)
	last := first + int64(span)
	taken := s.unsettled.takeRange(first, last)
	if f.Settled {
		s.enlisted.takeRange(first, last)
	} else if tx != nil {
		s.enlisted.merge(taken)
		tx.Charge(len(taken) * deliveryBytes)
	}
	outcomes := make([]outcome, len(taken))
	for i, d := range taken {
		outcomes[i] = d.decide(state, cause, now)
		d.consumer.recordOutcomeLocked(&outcomes[i], tx != nil, now)
	}
	c.Unlock()

	var respond func()
	if !f.Settled && len(taken) > 0 {
		response := &wire.Disposition{
			First:   uint32(taken[0].id),
			Last:    wire.Some(uint32(taken[len(taken)-1].id)),
			Settled: true,
		}
		response.State = wire.State{Outcome: state.Outcome, Failed: state.Failed, Undeliverable: state.Undeliverable}
		respond = func() { c.writeLocked(s.channel, response) }
		if tx != nil {
			tx.addResponse(s, response)
		}
	}

	if tx == nil {
		c.settle(outcomes, respond)
		return nil
	}
	tx.addAcks(outcomes)
	if int64(len(taken)) <= int64(span) { // some deliveries in the range were no longer unsettled
		tx.Fail(tx.checkRepeated(s, first, last, state, now))
	}
	return nil
}

// recordOutcomeLocked accounts for the outcome of one of the consumer's deliveries. It changes the action if a refused
// message is to be offered again with a lower delivery count. The time is in Unix milliseconds.
func (k *consumer) recordOutcomeLocked(o *outcome, inTx bool, now int64) {
	k.activeAt = now
	if o.action == core.SettlePoison && k.counts.learn(o.delivery) {
		o.action = core.SettleUnseen
	}
	k.untrackLocked()

	accepted := o.action == core.SettleDelete
	if accepted {
		k.acceptedEnd = max(k.acceptedEnd, o.id+1)
	}
	k.acceptsInTx = k.acceptsInTx || (accepted && inTx)
	k.source.RespondedLocked(k.unacked > 0)
	if accepted && inTx && k.unacked == 0 {
		k.source.ContinueGroupLocked()
	}
	if accepted && !inTx {
		k.source.Acknowledged()
	}
	if k.leased && !inTx {
		k.conn.Traffic().Settled(accepted, 1)
	}
	wakeNow := inTx || accepted // otherwise it is woken once the message has been requeued
	if k.limit > 0 && wakeNow {
		k.source.WakeLocked()
	}
}

// settle applies outcomes outside a transaction. Once they are durable, it calls respondLocked unless that is nil.
func (c *conn) settle(outcomes []outcome, respondLocked func()) {
	if len(outcomes) == 0 {
		return
	}
	// Settle each link's messages together and in order, so that none overtakes another.
	slices.SortFunc(outcomes, func(a, b outcome) int {
		return cmp.Or(cmp.Compare(a.consumer.serial, b.consumer.serial), cmp.Compare(a.id, b.id))
	})
	left := 1 // calls to the core that have not finished, and this function; guarded by the connection's lock
	finishLocked := func() {
		left--
		if left == 0 && respondLocked != nil {
			respondLocked()
		}
	}
	for len(outcomes) > 0 {
		k := outcomes[0].consumer
		requeues := false
		batch := make([]core.Settlement, 0, min(len(outcomes), push.MaxBatch))
		for ; len(outcomes) > 0 && outcomes[0].consumer == k; outcomes = outcomes[1:] {
			if o := &outcomes[0]; k.leased {
				batch = append(batch, o.settlement())
				requeues = requeues || o.action != core.SettleDelete
			}
		}
		if len(batch) > 0 {
			c.Lock()
			left++
			c.Unlock()
			k.settle(batch, requeues, respondLocked == nil && !requeues && !c.bridge, finishLocked)
		}
	}
	c.Lock()
	defer c.Unlock()
	finishLocked()
}

// settle passes settlements to the core, and calls doneLocked once they are durable. See push.Conn.SettleAsync for lazy.
//
// If the core refuses one, settle closes the connection, which requeues the message. The client never repeats an outcome,
// and the cause of the refusal would usually prevent a release too.
func (k *consumer) settle(batch []core.Settlement, requeues, lazy bool, doneLocked func()) {
	c := k.conn
	c.Lock()
	k.settling += len(batch)
	c.Requests.Begin(0)
	if requeues {
		k.requeuing++
	}
	c.Unlock()
	done := func(errs []error, err error) {
		err = destination.SettleError(errs, err)
		c.Lock()
		defer c.Unlock()
		c.endCommitLocked(0)
		if requeues {
			k.requeuing--
		}
		k.settling -= len(batch)
		if requeues || c.bridge {
			k.source.WakeLocked()
		}
		switch {
		case unknownOutcome(err), push.ShardLost(err):
			c.abandonLocked()
		case err != nil:
			c.endLocked(err)
		default:
			doneLocked()
		}
	}
	if err := c.SettleAsync(k.subscription.Queue, batch, lazy, done); err != nil {
		done(nil, err)
	}
}
