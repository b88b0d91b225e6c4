package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/cluster/internal/peers"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/wait"
)

// monitorInterval is how often a node refreshes its cached cluster status. The readiness check and the metrics read
// that cache. The interval is doubled while the cluster is healthy.
const monitorInterval = time.Second

// The problems for a log whose leader does not report its state.
const (
	noLogLeader   = "this node cannot reach a log leader that has a quorum"
	lateLogLeader = "the log stores records, but its leader responds late: " +
		"the network between it and %s may be saturated"
)

const noPrimary = "no node is primary"

// maxDiskWait is how long a disk operation may take before the node counts as faulty.
const maxDiskWait = 3 * time.Second

// monitor runs until ctx is canceled. It refreshes the cached status, and announces any fault of this node by gossip.
//
// If this node is new and its peers use another log backend, monitor shuts the node down and returns the reason. It
// also shuts down a node that was removed from the cluster.
func (r *Replica) monitor(ctx context.Context) error {
	started := time.Now()
	logged := ""
	problems := problemLog{log: r.logger, single: r.opts.single()}
	for previous := ""; ; {
		if err := checkPeerBackends(r.opts, r.meta.get(), r.members.gossip.Members()); err != nil {
			r.opts.Host.Shutdown()
			return err
		}
		next := time.Now().Add(monitorInterval)
		st := r.Status(ctx)
		problems.observe(&st, time.Now())
		r.members.announceRemovals()
		r.opts.Storage.SetQuorumFull(quorumFull(st.Nodes))
		if len(st.Problems) == 0 && st.Log.Leader != "" {
			next = next.Add(monitorInterval)
		}
		if r.meta.get().removed() {
			r.opts.Host.Shutdown()
			return r.removalError(started)
		}
		fault := r.fault(r.role())
		if r.opts.embeddedLog() && r.meta.get().Log == nil && fault == previous && fault != logged {
			r.logger.Info("cannot join the cluster yet", "reason", fault)
			logged = fault
		}
		// To ignore brief faults, announce a fault only if the previous check found one too. Announce a recovery at
		// once.
		if fault == "" || previous != "" {
			r.members.announceFault(fault)
		}
		previous = fault
		if !wait.For(ctx.Done(), time.Until(next)) {
			return nil
		}
	}
}

const (
	problemLogDelay    = time.Minute // a restart or failover is over sooner
	problemLogInterval = 15 * time.Minute
)

// problemLog logs that the cluster has lasting problems or no redundancy.
type problemLog struct {
	log    *slog.Logger
	single bool      // the cluster is meant to have one broker
	due    time.Time // zero while the cluster is healthy
}

func (p *problemLog) observe(st *status.Cluster, now time.Time) {
	switch {
	case len(st.Problems) == 0 && (st.FailuresTolerated > 0 || p.single):
		p.due = time.Time{}
	case p.due.IsZero():
		p.due = now.Add(problemLogDelay)
	case !now.Before(p.due):
		p.due = now.Add(problemLogInterval)
		p.log.Warn("cluster needs attention", "node", st.Node, "failures_tolerated", st.FailuresTolerated,
			"problems", strings.Join(st.Problems, "; "))
	}
}

// quorumFull reports whether every majority of the reachable log members includes a nearly full disk. More sends would
// then stop the log, and consumers could no longer free any space.
func quorumFull(nodes []status.Node) bool {
	reachable := 0
	full := 0
	for _, n := range nodes {
		if n.LogMember && n.Reachable && !n.Delayed {
			reachable++
			if n.DiskFull {
				full++
			}
		}
	}
	return full > 0 && reachable-full <= logMemberCount/2
}

// Ready is the readiness check. It does not block. On success, it describes the node's role and the cluster's
// redundancy. It fails if:
//   - The node has a fault, such as a stalled disk or a store that is too far behind to take over promptly.
//   - The node is a broker that can neither serve nor relay clients.
//   - The node is a standby or witness whose log replica is not up to date. This keeps a rolling restart from
//     stopping the next node before this replica can help form a quorum.
//   - The log in a database has been replaced, and has no checkpoint yet.
//
// The replacement of a single broker is ready once it can take over, because a container platform stops the old broker
// only then.
func (r *Replica) Ready() (string, error) {
	role := r.role()
	p := r.members.primary()
	// A primary stays ready while its own log replica is being repaired, because the other two log replicas still form
	// a quorum.
	if fault := r.fault(role); fault != "" && (role != peers.RolePrimary || fault != r.logWarning()) {
		return "", errors.New(fault)
	}
	if err := r.checkFirstCheckpoint(); err != nil {
		return "", err
	}
	detail := string(role)
	switch relayState, _ := r.relayState(); {
	case role == peers.RolePrimary:
		detail = fmt.Sprintf("primary in epoch %d", r.members.leading.Load())
	case role == peers.RoleWitness:
	case r.AwaitsPredecessor() && r.opts.Storage.DiskFull():
		return "", errors.New("this broker's disk is nearly full, so it would refuse producers after taking over")
	case r.AwaitsPredecessor():
		detail = awaitingPredecessor
	case p.Node == "" || p.Node == r.opts.Node:
		return "", errors.New("there is no primary")
	case relayState != relayOK:
		return "", fmt.Errorf("the relay is connecting to primary %s", p.Node)
	default:
		detail = fmt.Sprintf("standby of %s, primary in epoch %d; the relay reaches it", p.Node, p.Epoch)
	}
	st := r.latest.Load()
	for _, l := range st.Log.Replicas {
		detail += fmt.Sprintf("; log replica %s is %s", l.Name, l.State)
	}
	currentReplica := status.LogReplica{Name: r.opts.Node, State: status.ReplicaCurrent}
	needsReplica := role != peers.RolePrimary && r.opts.embeddedLog() && !r.meta.get().added()
	if needsReplica && !slices.Contains(st.Log.Replicas, currentReplica) {
		return "", fmt.Errorf("this node's log replica is not current (%s)", detail)
	}
	return fmt.Sprintf("%s; node failures tolerated: %d", detail, st.FailuresTolerated), nil
}

const awaitingPredecessor = "another broker is the primary, and this one serves no clients until that broker stops"

// Single reports whether this is the only broker of a cluster on a database.
func (r *Replica) Single() bool { return r.opts.single() }

// AwaitsPredecessor reports whether this is a single broker that follows a primary to which it cannot relay clients.
func (r *Replica) AwaitsPredecessor() bool {
	_, relays := r.RemotePrimary()
	return r.opts.single() && !relays && r.FollowsPrimary()
}

// FollowsPrimary reports whether this is a standby that has caught up since it started, and still receives records.
func (r *Replica) FollowsPrimary() bool {
	member := r.member.Load()
	return member != nil && member.FollowsPrimary()
}

// ReplayedAlone reports whether this is a single broker whose store has changed since the node started.
func (r *Replica) ReplayedAlone() bool {
	store := r.store()
	first := r.firstOpenedAt.Load()
	return r.opts.single() && store != nil && first != nil && store.Applied() != *first
}

// lostPrimary reports whether this node is a standby that has received no record for longer than the lease.
func (r *Replica) lostPrimary(role peers.Role) bool {
	member := r.member.Load()
	return role == peers.RoleStandby && member != nil && member.SinceLastRecord() > r.opts.Lease
}

// fault returns the reason why this node cannot work as a broker or witness, or "" if it can.
func (r *Replica) fault(role peers.Role) string {
	if store := r.store(); store != nil {
		if err := cmp.Or(store.Damage(), store.Err()); err != nil {
			return err.Error()
		}
	}
	if r.DiskStall() > maxDiskWait {
		return "this node's disk is stalled: a read, write or fsync has not returned"
	}
	// With a database, a primary can serve while it is alone.
	if err := r.members.gossip.SecretMismatch(); err != nil && role != peers.RolePrimary {
		return err.Error()
	}
	activity := r.activity.Load().(string)
	if log := r.logWarning(); activity != "" || log != "" {
		return strings.Trim(activity+"; "+log, "; ")
	}
	switch {
	case role == peers.RoleStarting:
		return "opening the store"
	case r.paused(role):
		return "the primary is paused until the log acknowledges its writes"
	case r.lostPrimary(role):
		return r.describeSilence()
	}
	_, reason := r.relayState()
	if _, behind := r.lag(role); behind && reason == "" {
		return r.catchUpProgress()
	}
	return reason
}

// describeSilence explains why a standby receives no records.
func (r *Replica) describeSilence() string {
	primary := confirmedPrimary(r.latest.Load())
	if state, _ := r.relayState(); primary == "" || state != relayOK {
		return "no contact with a primary: it is down, the log has no quorum, or this node is cut off"
	}
	source := "the log's leader and its cluster.listen port"
	if r.log.database != nil {
		source = "the database"
	}
	return fmt.Sprintf("%s is the primary, but this node receives no log records; check that it can reach %s",
		primary, source)
}

// catchUpProgress describes a standby that is behind.
func (r *Replica) catchUpProgress() string {
	text := "catching up with the log: the store's lag is too large to take over promptly"
	if store, last := r.store(), r.latest.Load().Log.Last; store != nil && store.Applied().Seq < last {
		text += fmt.Sprintf(" (at record %d of %d)", store.Applied().Seq, last)
	}
	return text
}

// paused reports whether this node, which has the given role, still has the primary's clients but no valid lease.
func (r *Replica) paused(role peers.Role) bool {
	return role == peers.RoleStandby && r.members.leading.Load() != 0
}

// lag returns the result of cluster.Member.Lag if this node is a standby.
func (r *Replica) lag(role peers.Role) (lag time.Duration, behind bool) {
	if member := r.member.Load(); member != nil && role == peers.RoleStandby {
		return member.Lag()
	}
	return 0, false
}

// DiskStall returns the age of the oldest read, write or fsync that has not returned, or 0. It also works on a witness.
func (r *Replica) DiskStall() time.Duration { return r.speed.diskStall() }

// storeState returns this node's value of status.Node.Store.
func (r *Replica) storeState() string {
	switch store := r.store(); {
	case r.opts.Witness:
		return ""
	case r.storeDamage() != nil, store != nil && store.Damage() != nil:
		return "damaged"
	case r.diverged.Load():
		return "diverged"
	case store == nil:
		return "closed"
	}
	return "ok"
}

// quarantined returns the number of stores and logs that were moved aside and that no operator has removed.
func (r *Replica) quarantined() int {
	if r.DiskStall() < statusTimeout { // otherwise, reading could hang
		entries, _ := os.ReadDir(filepath.Join(r.opts.Dir, quarantineDir)) // the directory usually does not exist
		r.inQuarantine.Store(int64(len(entries)))
	}
	return int(r.inQuarantine.Load())
}

// assess derives st.Problems, st.Warnings and st.FailuresTolerated from the other fields. Pass true for database if an SQL
// database stores the log.
func assess(st *status.Cluster, database bool) {
	if st.Primary == "" {
		st.Problems = append(st.Problems, noPrimary)
	}

	brokers := 0
	cutOff := map[string]bool{}
	for _, n := range st.Nodes {
		cutOff[n.Node] = n.LogMember && (!n.Reachable || n.Relay == relayFailing)
		for _, warning := range n.Warnings {
			st.Warnings = append(st.Warnings, n.Node+": "+warning)
		}
		if n.DiskFull {
			st.Problems = append(st.Problems, "the disk of "+n.Node+" is full or nearly full")
		}
		switch role := peers.Role(n.Role); {
		case n.Discovered && len(st.Nodes) < logMemberCount:
			st.Problems = append(st.Problems,
				n.Node+" has been found, but a third node is missing; start it and check its cluster.join")
		case n.Discovered:
			st.Problems = append(st.Problems,
				n.Node+" has been found, but cannot be queried until this node has joined")
		case n.Delayed && n.Faulty:
			st.Problems = append(st.Problems, n.Node+" is running; its last report was: "+n.Warning)
		case n.Delayed:
			st.Problems = append(st.Problems, n.Node+" is running, but responds slowly")
		case !n.Reachable && n.Faulty:
			// n.Warning is the last fault that the node announced by gossip. It may be outdated, because the node may
			// have crashed since then.
			st.Problems = append(st.Problems, n.Node+" cannot be reached; its last report was: "+n.Warning)
		case !n.Reachable:
			st.Problems = append(st.Problems, n.Node+" cannot be reached")
		case role == peers.RoleStarting:
			st.Problems = append(st.Problems, n.Node+" is not replicating: "+n.Warning)
		case n.Faulty:
			st.Problems = append(st.Problems, n.Node+" is not ready: "+n.Warning)
		case role != peers.RoleWitness:
			brokers++
		}
	}

	replicas := 0
	known := false
	for _, l := range st.Log.Replicas {
		known = known || l.State != status.ReplicaUnknown
		switch {
		case cutOff[l.Name], l.State == status.ReplicaUnknown:
			// Add no problem for this replica. Other checks in this function already report a node that is cut off and
			// a log whose state is unknown.
		case l.State == status.ReplicaCurrent:
			replicas++
		default:
			st.Problems = append(st.Problems, fmt.Sprintf("the log replica on %s is %s", l.Name, l.State))
		}
	}
	spareReplicas := replicas - (logMemberCount/2 + 1)
	if database && replicas > 0 {
		// The log is in an external database, so no node failure can cost it a replica. Only the number of brokers
		// limits the failures tolerated.
		spareReplicas = brokers
	}
	if !known {
		st.Problems = append(st.Problems, noLogLeader)
	}
	st.Problems = slices.Concat(st.Problems, digestMismatches(st), secretMismatches(st))

	if st.Primary != "" { // to serve clients, the cluster needs one broker and a majority of the log replicas
		st.FailuresTolerated = max(0, min(brokers-1, spareReplicas))
	}
	if brokers == 1 && len(st.Problems) == 0 && database {
		st.Warnings = append(st.Warnings, st.Primary+" is the only broker, so clients must wait while it is replaced")
	} else if brokers == 1 && len(st.Problems) == 0 {
		st.Warnings = append(st.Warnings,
			st.Primary+" is the only broker, so the cluster would not survive its failure")
	}
}
