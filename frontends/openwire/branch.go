package openwire

import (
	"hash/maphash"
	"maps"
	"slices"
	"sync"

	"github.com/leasemq/broker/frontends/openwire/wire"
)

const (
	branchBytes = 512 // estimated memory of a branch for each of its connections, without the XID
	// maxRolledBack is the size of one generation of branchTable.rolledBack.
	maxRolledBack = 1 << 15
)

// branch is an open XA transaction. A transaction manager uses one branch for all its connections to this node, so
// their readers share it. The connection that began it pays for it. It is rolled back if any of its connections ends.
type branch struct {
	xid  wire.XID
	user string

	mu      sync.Mutex   // acquired before the table's lock and before a connection's lock
	tx      *transaction // nil once the branch has ended
	members map[*conn]*member
}

// member describes a connection's part in a branch.
type member struct {
	active      bool // the connection has not ended its work, so more of that work may be in transit
	maybeReplay bool // see replayDetector
}

// beganHere reports whether the branch is known not to be a mere replay.
func (b *branch) beganHere() bool {
	for _, m := range b.members {
		if !m.maybeReplay {
			return true
		}
	}
	return false
}

// checkComplete returns an error unless the branch is known to hold all the work that the committer means to commit.
func (b *branch) checkComplete(committer *conn) error {
	switch m := b.members[committer]; {
	case m == nil:
		return throw(classJMS, "the committing connection took no part in it")
	case m.maybeReplay:
		return throw(classJMS, "it may have begun before a failover")
	}
	for _, m := range b.members {
		if m.active {
			return throw(classJMS, "one of its connections has not ended its work")
		}
	}
	return nil
}

// branchTable holds a server's branches.
type branchTable struct {
	seed maphash.Seed

	mu   sync.Mutex // also guards conn.branches
	open map[wire.XID]*branch
	// rolledBack holds two generations of hashes of the latest branches that were rolled back. Clients join and resume
	// a branch with the command that begins one, which must not reopen it without its earlier work.
	rolledBack [2]map[uint64]bool
}

// branchState describes an XID as one user sees it.
type branchState int

const (
	branchUnknown branchState = iota
	branchOpen
	branchRolledBack
	branchForeign // it belongs to another user
)

func newBranchTable() *branchTable {
	return &branchTable{
		seed: maphash.MakeSeed(), open: map[wire.XID]*branch{}, rolledBack: [2]map[uint64]bool{{}, {}},
	}
}

// acquire looks up a branch. If the state is branchOpen, it returns the branch, and the caller must unlock it.
func (t *branchTable) acquire(user string, xid wire.XID) (*branch, branchState) {
	for {
		t.mu.Lock()
		b, state := t.findLocked(user, xid)
		t.mu.Unlock()
		if b == nil {
			return nil, state
		}
		b.mu.Lock()
		if b.tx != nil {
			return b, state
		}
		b.mu.Unlock()
	}
}

func (t *branchTable) findLocked(user string, xid wire.XID) (*branch, branchState) {
	if b := t.open[xid]; b != nil {
		if b.user != user {
			return nil, branchForeign
		}
		return b, branchOpen
	}
	if hash := t.hash(user, xid); t.rolledBack[0][hash] || t.rolledBack[1][hash] {
		return nil, branchRolledBack
	}
	return nil, branchUnknown
}

func (t *branchTable) hash(user string, xid wire.XID) uint64 {
	return maphash.Comparable(t.seed, [2]string{user, string(xid)})
}

// create opens a branch at c's expense, unless the XID is known. After an error, the branch counts as rolled back.
func (t *branchTable) create(c *conn, xid wire.XID) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, state := t.findLocked(c.user(), xid); state != branchUnknown {
		return nil
	}
	tx, err := c.destinations.Begin()
	if err != nil {
		t.recordRollbackLocked(c.user(), xid)
		return err
	}
	t.open[xid] = &branch{xid: xid, user: c.user(), tx: &transaction{Tx: tx}, members: map[*conn]*member{}}
	return nil
}

// join adds c to a locked branch if necessary, and returns its part.
func (t *branchTable) join(b *branch, c *conn) *member {
	if m := b.members[c]; m != nil {
		return m
	}
	m := new(member)
	b.members[c] = m
	b.tx.Join(c.destinations)
	b.tx.Charge(branchBytes + len(b.xid))
	t.mu.Lock()
	defer t.mu.Unlock()
	if c.branches == nil {
		c.branches = map[*branch]struct{}{}
	}
	c.branches[b] = struct{}{}
	return m
}

// end ends a locked branch and its transaction.
func (t *branchTable) end(b *branch, committed bool) {
	b.tx.end(committed)
	b.tx = nil
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.open, b.xid)
	for c := range b.members {
		delete(c.branches, b)
	}
	if !committed {
		t.recordRollbackLocked(b.user, b.xid)
	}
}

func (t *branchTable) recordRollbackLocked(user string, xid wire.XID) {
	if len(t.rolledBack[0]) >= maxRolledBack {
		t.rolledBack = [2]map[uint64]bool{{}, t.rolledBack[0]}
	}
	t.rolledBack[0][t.hash(user, xid)] = true
}

// leave rolls back the branches that c has joined. Afterward, no other connection's reader uses c.
func (t *branchTable) leave(c *conn) {
	t.mu.Lock()
	joined := slices.Collect(maps.Keys(c.branches))
	t.mu.Unlock()
	for _, b := range joined {
		b.mu.Lock()
		if b.tx != nil {
			t.end(b, false)
		}
		b.mu.Unlock()
	}
}
