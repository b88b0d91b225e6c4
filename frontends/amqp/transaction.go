package amqp

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/destination"
)

const (
	txIDBytes     = 8
	responseBytes = 256 // estimated memory of a txResponse
	positionBytes = 64  // estimated memory of an entry in transaction.positions
)

// transaction buffers a local transaction's operations until it is discharged (part 4). Only the reader uses it.
type transaction struct {
	*destination.Tx
	coordinator *producer
	acks        []outcome
	responses   []txResponse
	unfinished  int // messages of which only a part has arrived

	// Used only by checkRepeated.
	positions map[deliveryKey]int // indexes into acks
	lookups   int
}

// deliveryKey identifies a delivery within its connection.
type deliveryKey struct {
	session *session
	id      int64
}

// txResponse settles outcomes that the client has sent unsettled, once their transaction has committed.
type txResponse struct {
	session     *session
	disposition *wire.Disposition
}

func (t *transaction) addResponse(s *session, d *wire.Disposition) {
	t.responses = append(t.responses, txResponse{s, d})
	t.Charge(responseBytes)
}

// addAcks adds outcomes to the transaction. If it has too many, it keeps them anyway, so that its rollback requeues them.
func (t *transaction) addAcks(outcomes []outcome) {
	t.Fail(t.CountAcks(len(outcomes)))
	for i, o := range outcomes {
		if len(t.acks) == 0 || t.acks[len(t.acks)-1].consumer != o.consumer {
			t.Charge(linkBytes + len(o.consumer.address)) // the transaction keeps a closed link in memory
		}
		if i == 0 {
			t.Charge(len(o.cause))
		}
		t.acks = append(t.acks, o)
	}
}

// checkRepeated handles a disposition that names deliveries which were no longer unsettled. It returns an error unless the
// transaction already has the same outcome for all deliveries from first to last, as it does if a client sends an outcome
// and settles it later. Any other outcome cannot take effect, for example because a detach has requeued the message.
func (t *transaction) checkRepeated(s *session, first, last int64, state *wire.State, now int64) error {
	if t.positions == nil {
		t.positions = map[deliveryKey]int{}
	}
	for i := len(t.positions); i < len(t.acks); i++ {
		t.positions[deliveryKey{t.acks[i].consumer.session, t.acks[i].id}] = i
		t.Charge(positionBytes)
	}
	for id := first; id <= last; id++ {
		t.lookups++
		if t.lookups > core.MaxTxOps { // a small frame can repeat a large range
			return destination.ErrTxTooLarge
		}
		i, ok := t.positions[deliveryKey{s, id}]
		consistent := ok && (state.Outcome == 0 || t.acks[i].decide(state, "", now).action == t.acks[i].action)
		if !consistent {
			return fail(wire.IllegalState, "delivery %d already has an outcome, or its link has been detached",
				uint32(id))
		}
	}
	return nil
}

// settlements visits the transaction's outcomes.
func (t *transaction) settlements(visit func(queue string, s core.Settlement)) {
	for i := range t.acks {
		if o := &t.acks[i]; o.consumer.leased {
			visit(o.consumer.subscription.Queue, o.settlement())
		}
	}
}

// noteAcknowledged updates the time of the consumers' last acknowledgement at the commit.
func (t *transaction) noteAcknowledged() {
	for i := range t.acks {
		if o := &t.acks[i]; o.action == core.SettleDelete {
			o.consumer.source.Acknowledged()
		}
	}
}

func (c *conn) findTx(id []byte) (*transaction, error) {
	if len(id) == txIDBytes {
		if t := c.txs[binary.BigEndian.Uint64(id)]; t != nil {
			return t, nil
		}
	}
	return nil, fail(wire.UnknownTransaction, "the transaction %.16x is not open", id)
}

// mayHaveDeclared reports whether id can belong to one of the connection's transactions, open or ended.
func (c *conn) mayHaveDeclared(id []byte) bool {
	return len(id) == txIDBytes && binary.BigEndian.Uint64(id) <= c.serial
}

// coordinate handles a message to the coordinator, which declares or discharges a transaction.
func (p *producer) coordinate(in incoming, payload []byte) {
	c := p.conn
	var sections convert.Sections
	parseErr := sections.Parse(payload)
	err := cmp.Or(in.err, parseErr)
	request, list := sections.Value().Described()
	fields := list.Elements(wire.CodeList)
	id := fields.Next()
	second := fields.Next()
	var state wire.State
	in.tx = nil
	switch err = cmp.Or(err, fields.Err); {
	case err != nil:
	case in.settled:
		err = fail(wire.IllegalState, "a request to the coordinator must not be sent settled")
	case request == wire.TypeDeclare && !id.IsNull():
		err = unsupported("distributed transactions")
	case request == wire.TypeDeclare:
		state.Outcome = wire.TypeDeclared
		state.Transaction, err = p.declare()
	case request == wire.TypeDischarge:
		var t *transaction
		if t, err = c.findTx(id.Content()); err == nil {
			delete(c.txs, binary.BigEndian.Uint64(id.Content()))
			failed, _ := second.Bool()
			p.discharge(in, t, !failed)
			return
		}
	default:
		err = fail(wire.DecodeError, "a message to the coordinator must hold declare or discharge")
	}
	c.beginCommit(0)
	p.finish(in, 0, state, err)
}

// declare opens a transaction and returns its ID.
func (p *producer) declare() ([]byte, error) {
	c := p.conn
	tx, err := c.destinations.Begin()
	if err != nil {
		return nil, err
	}
	c.serial++
	if c.txs == nil {
		c.txs = map[uint64]*transaction{}
	}
	c.txs[c.serial] = &transaction{Tx: tx, coordinator: p}
	return binary.BigEndian.AppendUint64(nil, c.serial), nil
}

// discharge commits or rolls back a transaction, and responds to the request. A commit that is refused rolls back.
func (p *producer) discharge(in incoming, t *transaction, commit bool) {
	c := p.conn
	accepted := wire.State{Outcome: wire.TypeAccepted}
	var err error
	if t.unfinished > 0 {
		t.Fail(fail(wire.IllegalState, "one of its messages is incomplete"))
	}
	if size := t.Bytes(); commit {
		c.beginCommit(size)
		// As outside a transaction, delivery waits for the messages that the commit requeues.
		held := c.holdLinks(t.acks, func(o outcome) bool { return o.action != core.SettleDelete })
		t.Confirmed = !in.settled
		err = t.Commit(t.settlements, func(err error) {
			c.Lock()
			held()
			if err == nil {
				t.respondLocked(c)
			}
			c.Unlock()
			p.finish(in, size, accepted, err)
		})
		if err == nil {
			c.Lock()
			for _, o := range t.acks {
				o.unenlistLocked()
			}
			c.Unlock()
			t.noteAcknowledged()
			t.End()
			return
		}
		c.Lock()
		held()
		c.endCommitLocked(size)
		c.Unlock()
		if !unknownOutcome(err) {
			err = fail(wire.TransactionRollback, "the transaction was rolled back: %s", c.convertError(err).Description)
		}
	}
	c.rollback(t)
	c.awaitCommits() // the client expects the messages to be available again
	c.beginCommit(0)
	p.finish(in, 0, accepted, err)
}

// holdLinks pauses delivery on the links of the outcomes that match, until the result is called under the connection's lock.
func (c *conn) holdLinks(outcomes []outcome, match func(outcome) bool) (resumeLocked func()) {
	change := func(n int) {
		for _, o := range outcomes {
			if match(o) {
				o.consumer.requeuing += n
				o.consumer.source.WakeLocked()
			}
		}
	}
	c.Lock()
	defer c.Unlock()
	change(1)
	return func() { change(-1) }
}

// respondLocked settles the outcomes that the client has sent unsettled.
func (t *transaction) respondLocked(c *conn) {
	for _, r := range t.responses {
		if !r.session.ended {
			c.writeLocked(r.session.channel, r.disposition)
		}
	}
}

// unenlistLocked removes d from its session's enlisted deliveries, and reports whether it was among them.
func (d delivery) unenlistLocked() bool {
	return len(d.consumer.session.enlisted.takeRange(d.id, d.id)) > 0
}

// rollback ends a transaction. A delivery that the client has not settled stays with its link, and awaits another outcome
// (part 4, section 4.4.4.2). The others are requeued, as failed ones unless they are replayable.
func (c *conn) rollback(t *transaction) {
	slices.SortFunc(t.acks, func(a, b outcome) int { return cmp.Compare(a.id, b.id) })
	var requeued, kept, replayed []outcome
	restored := map[*session]deliveries{}
	now := c.server.broker.Now()
	c.Lock()
	for _, o := range t.acks {
		if !o.unenlistLocked() {
			action := core.SettleReject
			if o.replayable {
				action = core.SettleRelease
				replayed = append(replayed, o)
				c.replays.Store(true)
			}
			requeued = append(requeued, outcome{delivery: o.delivery, action: action})
			continue
		}
		o.rolledBack = true
		o.consumer.trackLocked(now)
		kept = append(kept, o)
		restored[o.consumer.session] = append(restored[o.consumer.session], o.delivery)
	}
	for s, list := range restored {
		s.unsettled.merge(list)
	}
	for _, o := range kept {
		o.consumer.checkDrainLocked() // the link may be at its prefetch limit again
	}
	c.Unlock()
	t.acks = slices.Concat(kept, replayed)
	t.ReportRollback(t.settlements)
	c.settle(requeued, nil)
	t.End()
}

// rollbackAll rolls back the transactions that were declared on the given links.
func (c *conn) rollbackAll(coordinators map[*producer]bool) {
	for id, t := range c.txs {
		if coordinators[t.coordinator] {
			delete(c.txs, id)
			c.rollback(t)
		}
	}
}
