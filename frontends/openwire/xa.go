package openwire

import (
	"context"
	"errors"

	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

// The error codes of XAException.
const (
	xaRolledBack    = 100 // XA_RBROLLBACK
	xaUnknownBranch = -4  // XAER_NOTA
)

// prepareRefusal explains a refused prepare. No broker ID can make OpenEJB use one branch for a bean and its sends,
// because isSameRM compares the classes of their XAResource wrappers first.
const prepareRefusal = "LeaseMQ does not support two-phase commit, so it must be the transaction's only resource. " +
	"TomEE and OpenEJB count a bean's sends as a second resource: to send outside the transaction, " +
	"set TransactionSupport=none on the connection factory. " +
	"For other remedies, see XA transactions in the OpenWire guide"

// throwXA returns an XAException. Clients read its code from the end of the text.
func throwXA(code int, text string) error {
	return throw(classXA, "%.1000s; xaErrorCode:%d", text, code)
}

// err returns the error for using a branch that is not open.
func (s branchState) err() error {
	switch s {
	case branchRolledBack:
		return throwXA(xaRolledBack, "the XA transaction was rolled back; a connection may have closed or failed over")
	case branchForeign:
		return throwXA(xaUnknownBranch, "all connections of an XA transaction must log in as the same user")
	}
	return throwXA(xaUnknownBranch, "the XA transaction is not open")
}

func (c *conn) user() string { return c.Client.Principal().Name }

// transactXA handles TransactionInfo for an XA transaction.
func (c *conn) transactXA(cmd *wire.TransactionInfo) {
	xid := cmd.TransactionID.XID
	var err error
	switch cmd.Operation {
	case wire.TxBegin:
		c.beginBranch(xid)
	case wire.TxEnd:
		err = c.endBranchWork(xid)
	case wire.TxCommitOnePhase:
		c.commitBranch(cmd.Header, xid)
		return
	case wire.TxRollback:
		err = c.rollbackBranch(xid)
	case wire.TxPrepare:
		if err = c.rollbackBranch(xid); err == nil {
			c.warnXA(prepareRefusal)
			err = throwXA(xaRolledBack, prepareRefusal)
		}
	default:
		err = throwXA(xaUnknownBranch, "the XA transaction is not prepared")
	}
	c.respond(cmd.Header, err)
}

func (c *conn) warnXA(reason string) {
	c.server.refusedXA.Warn(c.Socket.RemoteAddr(), "user", c.user(), "reason", reason)
}

// beginBranch begins, joins or resumes a branch. A later command reports a failure, because the client does not wait for
// this one, and a ConnectionError would make a resource adapter close all its sessions.
func (c *conn) beginBranch(xid wire.XID) {
	c.usesXA = true
	if c.faultTolerant && c.namedHost { // it may be joining a branch of another broker; see initialBrokerID
		c.warnXA("remove wireFormat.host from the failover: URL")
		return
	}
	if err := c.server.branches.create(c, xid); err != nil {
		c.warnXA(err.Error())
	}
	b, _ := c.server.branches.acquire(c.user(), xid)
	if b == nil {
		return
	}
	defer b.mu.Unlock()
	m := c.server.branches.join(b, c)
	m.active = true
	m.maybeReplay = m.maybeReplay || c.replay.possible
	if m.maybeReplay && len(c.consumers) > 0 {
		b.tx.Fail(throw(classJMS, "a failover may have lost its acknowledgements"))
	}
}

// inBranch calls add with the branch's transaction, if the branch is open. It returns the branch's state.
func (c *conn) inBranch(xid wire.XID, add func(*transaction)) branchState {
	b, state := c.server.branches.acquire(c.user(), xid)
	if b == nil {
		return state
	}
	defer b.mu.Unlock()
	m := b.members[c]
	if m == nil {
		c.server.branches.end(b, false)
		return branchRolledBack
	}
	m.active = true
	add(b.tx)
	return state
}

// endBranchWork ends or suspends the connection's work in a branch.
//
// It reports a branch that cannot commit, because the commit may come from another user or go to another node, and
// would then succeed without this work. A consumer learns of a rollback only from the commit, since the client does not
// redeliver its messages after an error here. Its work is therefore lost if the commit does go to another node.
func (c *conn) endBranchWork(xid wire.XID) error {
	b, state := c.server.branches.acquire(c.user(), xid)
	if b != nil {
		defer b.mu.Unlock()
		if m := b.members[c]; m != nil && b.beganHere() {
			m.active = false
			return nil
		}
		// Do not wait for a rollback. A client also replays the branches that its other connections have committed.
		c.server.branches.end(b, false)
		state = branchRolledBack
	}
	if state == branchForeign {
		c.warnXA("its connections belong to different users")
	}
	if state == branchRolledBack && len(c.consumers) > 0 {
		return nil
	}
	return state.err()
}

// commitBranch commits a branch in one phase, and responds to the command with header h.
func (c *conn) commitBranch(h wire.Header, xid wire.XID) {
	b, state := c.server.branches.acquire(c.user(), xid)
	if b == nil {
		c.respond(h, state.err())
		return
	}
	defer b.mu.Unlock()
	b.tx.Fail(b.checkComplete(c))
	err := c.commit(h, b.tx)
	c.server.branches.end(b, err == nil)
	switch {
	case err == nil:
		return
	case errors.Is(err, context.Canceled) && c.Context().Err() == nil: // another of the branch's connections is closing
		err = branchRolledBack.err()
	case !destination.Unavailable(err):
		err = throwXA(xaRolledBack, err.Error())
	}
	c.respond(h, err)
}

func (c *conn) rollbackBranch(xid wire.XID) error {
	b, state := c.server.branches.acquire(c.user(), xid)
	if state == branchForeign {
		return state.err()
	}
	if b != nil {
		defer b.mu.Unlock()
		b.tx.ReportRollback(b.tx.settlements)
		c.server.branches.end(b, false)
	}
	return nil
}

// replayDetector tracks whether a reconnected failover client may still be replaying its transactions.
//
// A replayed branch lacks its acknowledgements and the work of its other connections, but looks like a new one. The
// client does not mark the end of the replay, so the detector waits for a command that cannot be part of it.
type replayDetector struct {
	possible bool
	rollback int32 // command ID of the latest rollback, or 0
}

// observe inspects the next command. The argument consumes says whether the connection has consumers.
func (r *replayDetector) observe(cmd wire.Command, consumes bool) {
	if !r.possible {
		return
	}
	switch cmd := cmd.(type) {
	case *wire.MessageAck, *wire.ConsumerControl, *wire.KeepAliveInfo:
		r.possible = false
	case *wire.TransactionInfo:
		// A connection that only sends never reaches a commit; see endBranchWork. Its rollback may itself be replayed,
		// so wait for the transaction that follows.
		retries := cmd.Operation == wire.TxBegin && r.rollback != 0 && cmd.CommandID-r.rollback > 0
		if retries || cmd.Operation == wire.TxCommitOnePhase {
			r.possible = false
		}
		if cmd.Operation == wire.TxRollback && !consumes {
			r.rollback = cmd.CommandID
		}
	}
}
