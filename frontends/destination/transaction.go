package destination

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"unsafe"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/traffic"
)

// Limits on open transactions. The two sizes are subject to core.ScaleLimit.
const (
	maxTxs      = MaxConsumers // per connection; each consumer can have a transacted session
	maxTxBytes  = 32 << 20     // size of one transaction's messages
	maxTxMemory = 256 << 20    // memory of all connections' transactions
	txBytes     = 256          // estimated memory of an empty transaction
	txAckBytes  = 400          // estimated memory of one acknowledged message during the commit
)

// ErrTxTooLarge means that one transaction has too many operations or bytes. It wraps [ErrLimit].
var ErrTxTooLarge = fmt.Errorf("%w: a transaction is limited to %d operations", ErrLimit, core.MaxTxOps)

// Tx buffers a local transaction's sends until its commit, and enforces the limits on transactions. The frontend keeps
// the acknowledgements. A Tx is not safe for concurrent use.
type Tx struct {
	// Confirmed means that the client waits for the result of the commit, so a test's fault may fail it.
	Confirmed bool

	conn      *Conn
	joined    []*Conn   // see Join
	sends     []*txSend // pointers, because growing a slice of values would hold each message twice
	ops       int
	bytes     int                // size of the sends
	memory    int                // memory of the operations
	reserved  budget.Reservation // reserves that memory in registry.txMemory
	failure   error
	faults    *core.SendFaults // set by Commit
	submitted bool             // the core has taken the commit, and its callback counts the outcome
}

// txSend is a buffered message and the connection that sent it.
type txSend struct {
	Outgoing
	from *Conn
}

// Begin opens a transaction, or returns [ErrLimit]. The caller must call [Tx.End].
func (c *Conn) Begin() (*Tx, error) {
	if c.openTxs.Add(1) > maxTxs {
		c.openTxs.Add(-1)
		return nil, fmt.Errorf("%w: a connection can have at most %d open transactions", ErrLimit, maxTxs)
	}
	c.conn.Account.Add(txBytes)
	return &Tx{conn: c}, nil
}

// End frees the transaction's memory, whether or not it was committed. The caller may hold the connection's lock.
func (t *Tx) End() {
	c := t.conn
	if !t.submitted {
		c.conn.Traffic().Add(traffic.Rollbacks, 1)
		c.conn.Activity().Report(activity.Event{Kind: activity.Rollback})
	}
	c.openTxs.Add(-1)
	c.server.shared.txMemory.TryResize(&t.reserved, c.conn.Account, 0)
	c.conn.Account.Add(-t.memory - txBytes)
}

// Join lets a connection of the same user add sends and settlements. The transaction must end before that connection does.
func (t *Tx) Join(c *Conn) { t.joined = append(t.joined, c) }

// interrupted reports whether one of the transaction's connections may have lost its leases.
func (t *Tx) interrupted() bool {
	interrupted := func(c *Conn) bool { return c.client.Connection().Interrupted() }
	return t.conn.client.Connection().Interrupted() || slices.ContainsFunc(t.joined, interrupted)
}

// Bytes returns the total size of the transaction's sends.
func (t *Tx) Bytes() int { return t.bytes }

// Fail makes the commit fail with err, unless err is nil. Call it for an error that the client may not have noticed.
func (t *Tx) Fail(err error) { t.failure = cmp.Or(t.failure, err) }

// Charge charges the connection for memory that the transaction holds until it ends. The caller may hold the connection's
// lock.
func (t *Tx) Charge(bytes int) {
	t.memory += bytes
	t.conn.conn.Account.Add(bytes)
}

// grow counts more operations, and fails if the transaction would become too large.
func (t *Tx) grow(ops, bytes, memory int) error {
	maxBytes := core.ScaleLimit(maxTxBytes, t.conn.server.client.MaxBodyBytes())
	if t.ops+ops > core.MaxTxOps || t.bytes+bytes > maxBytes {
		return fmt.Errorf("%w and %d bytes; the limit in bytes grows with max_message_size", ErrTxTooLarge, maxBytes)
	}
	t.ops += ops
	t.bytes += bytes
	t.Charge(memory)
	return nil
}

// CountAcks counts n acknowledgements, or returns [ErrLimit]. The caller may hold the connection's lock.
func (t *Tx) CountAcks(n int) error { return t.grow(n, 0, n*txAckBytes) }

// Send adds a message, or returns [ErrLimit]. The message must not point into a buffer that is reused. The size covers all
// its copies. The encoded size counts as memory too, because the message may hold both its original and its converted form.
//
// A request to list or remove jobs takes effect at once, and can return the errors of the core.
func (t *Tx) Send(o Outgoing, size, encodedSize int) error {
	return t.SendFrom(t.conn, o, size, encodedSize)
}

// SendFrom is like Send for any of the transaction's connections.
func (t *Tx) SendFrom(from *Conn, o Outgoing, size, encodedSize int) error {
	if o.Repeat.action != "" {
		return from.manageJobs(&o)
	}
	attributes := cap(o.Message.Attributes)
	for _, target := range o.Targets {
		if target.Attribute != nil { // the commit makes a separate list for this target
			attributes += o.Repeat.copies() * (1 + len(o.Message.Attributes))
		}
	}
	memory := size + encodedSize + int(unsafe.Sizeof(o)) + len(o.Targets)*int(unsafe.Sizeof(Target{})) +
		attributes*int(unsafe.Sizeof(core.Attribute{}))
	account := t.conn.conn.Account
	if !t.conn.server.shared.txMemory.TryResize(&t.reserved, account, int64(t.memory+memory)) {
		account.CountRefusal()
		return fmt.Errorf("%w: open transactions have reached the memory limit of this user or node", ErrLimit)
	}
	err := t.grow(o.copies(), size, memory)
	if err == nil {
		t.sends = append(t.sends, &txSend{o, from})
	}
	return err
}

// Settlements visits the settlements of a transaction. It may be called more than once.
type Settlements func(visit func(queue string, s core.Settlement))

// ReportRollback tells the queues that the consumer has failed to process the deliveries, for a protocol in which it keeps
// them after a rollback. Call it without the connection's lock.
func (t *Tx) ReportRollback(settlements Settlements) {
	byQueue := map[string][]core.Settlement{}
	settlements(func(queue string, s core.Settlement) {
		byQueue[queue] = append(byQueue[queue], core.Settlement{Receipt: s.Receipt, Action: core.SettleRolledBack})
	})
	for queue, batch := range byQueue {
		_ = t.conn.conn.SettleAsync(queue, batch, false, func([]error, error) {}) // an error affects only the diagnosis
	}
}

// Commit starts committing the sends together with the settlements. If it returns nil, the done callback is called later
// with the result. Otherwise nothing was applied.
func (t *Tx) Commit(settlements Settlements, done func(error)) error {
	if t.failure != nil {
		return t.failure
	}
	for i := 0; t.Confirmed && t.faults == nil && i < len(t.sends); i++ {
		t.faults = t.sends[i].from.sendFaults(t.sends[i].Targets)
	}
	if err := t.faults.Refuse(); err != nil {
		return err
	}
	err := t.tryCommit(settlements, done)
	if !isNoQueue(err) {
		return err
	}
	if _, err := t.EnsureQueues(); err != nil {
		return err
	}
	return t.tryCommit(settlements, done)
}

// EnsureQueues creates the missing queues of the transaction's sends. With an error, it returns the target that caused it.
//
// Commit does this too, but only after a failed attempt, which interceptors see and which counts toward the user's publish
// rate. Call EnsureQueues first if the protocol has no earlier step that creates a producer's queue.
func (t *Tx) EnsureQueues() (failed Target, err error) {
	seen := map[string]bool{}
	for i := range t.sends {
		for _, target := range t.sends[i].Targets {
			if seen[target.Queue] {
				continue
			}
			seen[target.Queue] = true
			if err := t.conn.ensureTarget(target, t.sends[i].Configure); err != nil {
				return target, err
			}
		}
	}
	return Target{}, nil
}

// tryCommit commits t even if an operator has removed one of its messages. An OpenWire client would otherwise redeliver
// that message to itself and fail every commit, until it gave up on all messages of the transaction. A lease ends in no
// other way while its connection is open, except that the loss of a shard first interrupts the connection.
func (t *Tx) tryCommit(settlements Settlements, done func(error)) error {
	err := t.commitWith((*core.Tx).SettleHeld, settlements, done)
	if errors.Is(err, core.ErrNotHeld) && !t.interrupted() {
		return t.commitWith((*core.Tx).Settle, settlements, done)
	}
	return err
}

func (t *Tx) commitWith(
	settle func(*core.Tx, string, core.Settlement) error, settlements Settlements, done func(error),
) (err error) {
	tx := t.conn.client.Begin()
	for i := 0; i < len(t.sends) && err == nil; i++ {
		err = t.sends[i].from.stage(tx, &t.sends[i].Outgoing)
	}
	var settled struct{ acknowledged, rejected int }
	settlements(func(queue string, s core.Settlement) {
		if err == nil {
			err = settle(tx, queue, s)
		}
		if s.Action == core.SettleDelete {
			settled.acknowledged++
		} else {
			settled.rejected++
		}
	})
	if err != nil {
		tx.Rollback()
		return err
	}
	counts := t.conn.conn.Traffic()
	source := t.conn.conn.Activity()
	faults := t.faults
	err = tx.CommitAsync(func(out []core.Published, err error) {
		if err == nil {
			counts.Add(traffic.Commits, 1)
			counts.Add(traffic.Acknowledged, settled.acknowledged)
			counts.Add(traffic.Rejected, settled.rejected)
			source.Report(activity.Event{Kind: activity.Commit})
		} else {
			counts.Add(traffic.Rollbacks, 1)
			source.Report(activity.Event{Kind: activity.Rollback, Reason: err.Error()})
		}
		// After a failed commit, an OpenWire client would redeliver the acknowledged messages to itself.
		if settled.acknowledged+settled.rejected == 0 {
			err = faults.LoseResponse(err, out...)
		}
		done(err)
	})
	t.submitted = err == nil
	return err
}
