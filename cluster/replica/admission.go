package replica

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/cluster/internal/gossip"
	"github.com/leasemq/broker/cluster/internal/natsserver"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/wait"
)

// callTimeout is how long a node has to respond to an admissionRequest.
const callTimeout = 2 * time.Second

// admission makes sure that only one process votes under each log member's name. See ADR 21.
//
// Each log member saves which data directory holds each of the three names, and its log server exchanges messages only
// with those directories. The members merge their lists over gossip, which works without a log server. A node starts
// its log server only after it has been admitted:
//   - The recorded directory needs a response from one other member.
//   - Any other directory must first be recorded by both other members.
//   - Three new directories start a new list.
type admission struct {
	opts    *Options
	members *membership
	meta    *metadataFile
	log     *logClient
	started time.Time
	latest  *atomic.Pointer[status.Cluster] // the most recent result of Replica.Status

	confirmed atomic.Bool  // an operator has let this node replace a log member despite a possible loss
	joined    atomic.Bool  // this node has been admitted, so its log server may be running
	obstacle  atomic.Value // holds a string that says why this node has not been admitted yet
}

// admissionRequest asks a node for its admissionReport. The other fields apply only if To is the receiver's ID.
type admissionRequest struct {
	To      string     `json:"to,omitempty"`
	Claim   *logMember `json:"claim,omitempty"`   // an entry to record
	Confirm bool       `json:"confirm,omitempty"` // passes on an operator's confirmation
}

// admissionReport describes a node and its list of log members.
type admissionReport struct {
	Self      logMember   `json:"self"` // without Version and Moves
	ClusterID string      `json:"cluster_id,omitempty"`
	Log       []logMember `json:"log,omitempty"`

	Uptime     time.Duration `json:"uptime"`
	Confirmed  bool          `json:"confirmed,omitempty"`
	HasLog     bool          `json:"has_log,omitempty"`
	Checked    bool          `json:"checked,omitempty"`    // the log has been checked for damage since the node started
	Rebuilding bool          `json:"rebuilding,omitempty"` // see natsserver.Rebuilding
	Primary    string        `json:"primary,omitempty"`    // as of the node's last status check

	Refusal string `json:"refusal,omitempty"` // why the request's claim is not in effect yet
}

// recordedIn reports whether the list gives the reporting node's name to that node's data directory.
func (r *admissionReport) recordedIn(list []logMember) bool {
	return findMember(list, r.Self.Node).ID == r.Self.ID
}

func (a *admission) report() admissionReport {
	md, self := a.meta.get(), a.members.gossip.Self()
	return admissionReport{
		Self:      logMember{Node: md.Node, Route: self.Node.Route, Witness: a.opts.Witness, ID: md.ID, Address: self.Address},
		ClusterID: md.ClusterID, Log: md.Log, Uptime: time.Since(a.started),
		Confirmed: a.confirmed.Load(), HasLog: hasLog(a.opts.Dir), Primary: a.latest.Load().Primary,
		// Read Checked first: the check records any damage before the server starts.
		Checked: a.log.server.Load() != nil, Rebuilding: natsserver.Rebuilding(filepath.Join(a.opts.Dir, logDir)),
	}
}

// serve responds to an encoded admissionRequest.
func (a *admission) serve(encoded []byte) []byte {
	var req admissionRequest
	refusal := ""
	switch err := json.Unmarshal(encoded, &req); {
	case err != nil || req.To != a.meta.get().ID:
		refusal = "the request is for another node"
	case req.Confirm:
		a.confirmed.Store(true)
	case req.Claim != nil:
		refusal = a.record(*req.Claim)
	}
	r := a.report()
	r.Refusal = refusal
	encoded, _ = json.Marshal(r) // cannot fail for this type
	return encoded
}

// record saves another node's claim to a name. It returns "" once the claim is durable and, if it replaces a data
// directory, the log server can no longer talk to the old one. Otherwise it returns the reason.
func (a *admission) record(claim logMember) (refusal string) {
	if server := a.log.server.Load(); claim.newer(findMember(a.meta.get().Log, claim.Node)) && server != nil && server.Connected(claim.Node) {
		return "it is still connected to the previous node with this name"
	}
	// A move need not be durable, so a full disk does not stop another node from starting at a new address.
	replaces := claim.Moves == 0
	if err := a.merge([]logMember{claim}); err != nil && replaces {
		return "it cannot save the list of log members: " + err.Error()
	}
	// Read joined only now. If it is false, the log server will start with the new list.
	switch joined, server := a.joined.Load(), a.log.server.Load(); {
	case findMember(a.meta.get().Log, claim.Node).newer(claim):
		return "another node claims this name"
	case replaces && joined && (server == nil || !server.Awaits(claim.Node, claim.ID)):
		return "it is closing its connections to the previous node with this name"
	}
	return ""
}

// merge saves the entries that are newer than this node's. If one gives this node's name to another data directory, it
// also marks the node as replaced.
func (a *admission) merge(entries []logMember) error {
	defer a.members.notify()
	return a.meta.update(func(md *metadata) {
		recorded := md.recorded()
		md.Log = mergeMembers(md.Log, entries)
		if recorded && !md.recorded() {
			md.Refused = fmt.Sprintf("node %s has been replaced by the node at %s", md.Node, findMember(md.Log, md.Node).Address)
		}
	})
}

func (a *admission) call(ctx context.Context, to netip.AddrPort, req admissionRequest) (r admissionReport, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	encoded, _ := json.Marshal(req) // cannot fail for this type
	if encoded, err = a.members.gossip.Call(ctx, to, encoded); err == nil {
		err = json.Unmarshal(encoded, &r)
	}
	return r, err
}

// survey returns the reports of all other processes that run under a name in the list. It tries the addresses in the
// list and those known to gossip.
func (a *admission) survey(ctx context.Context, list []logMember) (reports []admissionReport) {
	addresses := map[netip.AddrPort]bool{}
	for _, l := range list {
		addresses[l.Address] = true
	}
	for _, peer := range a.members.gossip.Members() {
		if peer.State == gossip.Alive && findMember(list, peer.Node.Name).Node != "" {
			addresses[peer.Address] = true
		}
	}
	delete(addresses, netip.AddrPort{})
	own := a.members.gossip.Self().Address
	delete(addresses, own)
	var mu sync.Mutex
	var calls sync.WaitGroup
	for address := range addresses {
		calls.Go(func() {
			// Another node may have taken over the address.
			if r, err := a.call(ctx, address, admissionRequest{}); err == nil && r.Self.Address != own && findMember(list, r.Self.Node).Node != "" {
				mu.Lock()
				defer mu.Unlock()
				reports = append(reports, r)
			}
		})
	}
	calls.Wait()
	return reports
}

// duplicateError refuses this node because another process runs under its name.
func (a *admission) duplicateError(other logMember) error {
	if other.ID != a.meta.get().ID {
		return fmt.Errorf("node %s is already running at %s; stop that node first, or use another name (--node)", other.Node, other.Address)
	}
	// Both processes use snapshots of one disk. This one must never vote, not even after the other has stopped,
	// because it will have missed what the other acknowledged.
	err := a.meta.update(func(md *metadata) {
		md.Refused = fmt.Sprintf("node %s was already running at %s, on a copy of this data directory", md.Node, other.Address)
	})
	return errors.Join(a.meta.get().refusal(), err)
}

// checkName fails if an older process runs under this node's name. It is for brokers without a log replica. They need
// no admission, because the log itself rejects conflicting writes.
func (a *admission) checkName(ctx context.Context) error {
	for _, address := range a.members.gossip.Namesakes() {
		if r, err := a.call(ctx, address, admissionRequest{}); err == nil && r.Self.Node == a.opts.Node && r.Uptime > time.Since(a.started) {
			return a.duplicateError(r.Self)
		}
	}
	return nil
}

// await returns once this node may start its log server. The metadata must list the names of the log members.
func (a *admission) await(ctx context.Context) error {
	for {
		_, changed := a.members.gossip.Watch()
		obstacle, err := a.attempt(ctx)
		if err = cmp.Or(ctx.Err(), err); err != nil {
			return err
		}
		if previous := a.obstacle.Swap(obstacle); obstacle == "" {
			a.joined.Store(true)
			return nil
		} else if obstacle != previous {
			a.opts.Logger.Info("cannot join the cluster yet", "reason", obstacle)
		}
		select {
		case <-changed:
		case <-time.After(retryInterval):
		case <-ctx.Done():
		}
	}
}

// view combines the saved list of log members with the lists in the reports. It also returns the reports of the other
// members of this node's cluster.
func (a *admission) view(reports []admissionReport) (clusterID string, list []logMember, members []admissionReport) {
	md := a.meta.get()
	clusterID, list = md.ClusterID, md.Log
	for _, r := range reports {
		// A new cluster's first node has put this node on its list. That replaces any list that came with copied data.
		if !md.recorded() && r.ClusterID != clusterID && findMember(r.Log, md.Node).ID == md.ID {
			clusterID, list = r.ClusterID, r.Log
		}
	}
	for _, r := range reports {
		if r.ClusterID != "" && r.recordedIn(r.Log) && r.ClusterID == cmp.Or(clusterID, r.ClusterID) {
			clusterID, list = r.ClusterID, mergeMembers(list, r.Log)
		}
	}
	for _, r := range reports {
		if r.Self.Node != md.Node && r.ClusterID == clusterID && r.recordedIn(r.Log) && r.recordedIn(list) {
			members = append(members, r)
		}
	}
	return clusterID, list, members
}

// update saves the list that view returned, if this node is a recorded member. It fails if this node has been replaced,
// or if another process holds its name.
func (a *admission) update(list []logMember, reports []admissionReport) error {
	if md := a.meta.get(); md.recorded() && !slices.Equal(list, md.Log) {
		_ = a.merge(list) // on a full disk, the list still takes effect in memory
	}
	err, held := a.meta.get().refusal(), findMember(list, a.opts.Node)
	for _, r := range reports {
		if err == nil && r.Self.ID == held.ID && r.Self.Address == held.Address {
			err = a.duplicateError(r.Self)
		}
	}
	return err
}

// attempt makes one attempt to have this node admitted. It returns "" on success, and otherwise the reason to wait. An
// error means that the node must stop.
func (a *admission) attempt(ctx context.Context) (obstacle string, err error) {
	md, self := a.meta.get(), a.report()
	reports := a.survey(ctx, md.Log)
	clusterID, list, members := a.view(reports)
	if err := a.update(list, reports); err != nil {
		return "", err
	}
	held := findMember(list, md.Node)
	// The recorded directory has been admitted before, unless its claim is still in progress.
	known := held.ID == md.ID && (md.recorded() || held.Version == 0)
	others := otherNodes(list, md.Node, members, reports)
	switch {
	case known && len(members) == 0:
		return "waiting for the log; " + describeAbsent(list, md.Node, members, reports, clusterID), nil
	case !known && len(members) > 0 && a.restored():
		return "this node holds a restored backup, but log members of the previous cluster are running; " +
			"start them with empty data directories", nil
	case !known && len(others) < logMemberCount-1:
		return "waiting for all 3 nodes, which a new data directory requires; " + describeAbsent(list, md.Node, members, reports, clusterID), nil
	case !known && len(members) == 0:
		return a.found(self, others)
	case !known && !self.Confirmed:
		if obstacle := possibleLoss(held, members); obstacle != "" {
			return obstacle, nil
		}
	}

	claim := self.Self
	claim.Version, claim.Moves = held.Version, held.Moves
	if held.ID != md.ID {
		claim.Version, claim.Moves = held.Version+1, 0
	} else if held.Address != claim.Address && known {
		claim.Moves++
	} else if held.Address != claim.Address {
		claim.Version++
	}
	if !known || claim.newer(held) {
		for _, peer := range members {
			r, err := a.call(ctx, peer.Self.Address, admissionRequest{To: peer.Self.ID, Claim: &claim})
			if err != nil {
				r.Refusal = "it does not respond"
			}
			if r.Refusal != "" {
				obstacle = cmp.Or(obstacle, fmt.Sprintf("waiting for %s to record this node: %s", peer.Self.Node, r.Refusal))
			}
		}
	}
	if obstacle != "" {
		return obstacle, nil
	}
	if !known {
		a.opts.Logger.Warn("this node replaces a log member", "previous_address", held.Address, "confirmed", self.Confirmed)
	}
	err = a.meta.update(func(next *metadata) {
		if next.ClusterID == clusterID {
			list = mergeMembers(list, next.Log) // keep what record has saved in the meantime
		}
		next.ClusterID, next.Log = clusterID, mergeMembers(list, []logMember{claim})
	})
	if md.recorded() {
		return "", nil // a full disk must not prevent a restart, and the other members have saved any move
	}
	return "", err
}

// possibleLoss returns "" if the other members show that the old holder of a name has no data that only it has.
// Otherwise, it returns the reason to wait.
func possibleLoss(old logMember, members []admissionReport) (obstacle string) {
	some := func(f func(admissionReport) bool) bool { return slices.ContainsFunc(members, f) }
	switch {
	case len(members) < logMemberCount-1 || some(func(r admissionReport) bool { return r.Rebuilding }):
		return needsConfirmation(old.Node)
	case some(func(r admissionReport) bool { return !r.Checked }):
		return "waiting for the other log members to check their logs"
	case old.Witness:
		return ""
	case members[0].Primary != "" && members[0].Primary != old.Node && members[0].Primary == members[1].Primary:
		return "" // one report is not enough: a node that was paused still names the primary from before the pause
	}
	// The log holds only recent writes. Only a primary proves that another broker has the rest. After a power failure,
	// the log may need all three nodes before there can be a primary, and then the operator must decide.
	return fmt.Sprintf("no other broker has become the primary, so the previous %s may have the only current data; "+
		"start it with that data, or run 'broker cluster replace %[1]s'", old.Node)
}

// restored reports whether this node's store is a restored backup from which no log has been started.
func (a *admission) restored() bool {
	store := a.opts.Storage.Current()
	return store != nil && store.Applied().Generation == 0 && store.Applied() != change.LogPosition{}
}

// found starts a new list, because none of the three nodes is on an existing one. Only the node whose name sorts first
// does so. The others find themselves on that node's list.
func (a *admission) found(self admissionReport, others []admissionReport) (obstacle string, err error) {
	all := append(others, self)
	slices.SortFunc(all, func(a, b admissionReport) int { return strings.Compare(a.Self.Node, b.Self.Node) })
	var list []logMember
	for _, r := range all {
		// If only some nodes have a log, the logs of the others were lost.
		if !r.HasLog && !r.Confirmed && slices.ContainsFunc(all, func(r admissionReport) bool { return r.HasLog }) {
			return needsConfirmation(r.Self.Node), nil
		}
		list = append(list, r.Self)
	}
	if list[0].Node != self.Self.Node {
		return "waiting for " + list[0].Node + " to start the list of log members", nil
	}
	return "", a.meta.update(func(md *metadata) { md.ClusterID, md.Log = md.ID, list })
}

func needsConfirmation(node string) string {
	return fmt.Sprintf("more than one log member has lost its data; start them with their data, or run 'broker cluster replace %s'", node)
}

// otherNodes returns at most one report for each log member other than self. It prefers the reports in members.
// Otherwise it takes a node that is itself waiting to be recorded.
func otherNodes(list []logMember, self string, members, reports []admissionReport) (others []admissionReport) {
	candidates := slices.Concat(members, slices.DeleteFunc(slices.Clone(reports), func(r admissionReport) bool { return r.recordedIn(r.Log) }))
	for _, l := range list {
		if i := slices.IndexFunc(candidates, func(r admissionReport) bool { return r.Self.Node == l.Node }); l.Node != self && i >= 0 {
			others = append(others, candidates[i])
		}
	}
	return others
}

// describeAbsent lists the log members other than self that are not among members, and says what runs in their place.
func describeAbsent(list []logMember, self string, members, reports []admissionReport, clusterID string) string {
	var absent []string
	for _, l := range list {
		named := func(r admissionReport) bool { return r.Self.Node == l.Node }
		switch i := slices.IndexFunc(reports, named); {
		case l.Node == self || slices.ContainsFunc(members, named):
		case i < 0:
			absent = append(absent, l.Node)
		case reports[i].recordedIn(reports[i].Log) && reports[i].ClusterID != clusterID:
			absent = append(absent, l.Node+" (the running node with this name belongs to another cluster)")
		default:
			absent = append(absent, l.Node+" (a replacement is waiting; see 'broker cluster replace "+l.Node+"')")
		}
	}
	return "unreachable log members: " + strings.Join(absent, ", ") + replacementHint
}

// follow runs until ctx is canceled, or returns an error once this node must stop. It keeps an admitted node's list
// current. It asks the other nodes only while the status shows a problem, as it does on a node that has been replaced.
func (a *admission) follow(ctx context.Context) (err error) {
	for err == nil && wait.For(ctx.Done(), monitorInterval) {
		md := a.meta.get()
		if !a.opts.embeddedLog() || md.added() {
			err = a.checkName(ctx)
		} else if a.joined.Load() && a.latest.Load().Problems != nil {
			reports := a.survey(ctx, md.Log)
			_, list, _ := a.view(reports)
			err = a.update(list, reports)
		}
		err = cmp.Or(err, a.meta.get().refusal())
	}
	return err
}

// Replace lets a waiting node take over a log member's name although acknowledged writes may be lost. It may be called
// on any node. Unless confirm equals name, it changes nothing and returns an error that describes the possible loss.
func (r *Replica) Replace(ctx context.Context, name, confirm string) error {
	a, list := r.admission, r.meta.get().Log
	if findMember(list, name).Node == "" {
		return fmt.Errorf("%w: no log member is named %.100q", core.ErrInvalidArgument, name)
	}
	reports := append(a.survey(ctx, list), a.report())
	var waiting []logMember
	var kept []string
	stores := "no running broker has its data, so every message is lost unless you restore a backup"
	for _, report := range reports {
		if report.Self.Node == name && !report.recordedIn(report.Log) {
			waiting = append(waiting, report.Self)
		} else if !report.Rebuilding {
			kept = append(kept, report.Self.Node)
			if !report.Self.Witness {
				stores = "if no running broker has applied the older ones, they are lost too"
			}
		}
	}
	if len(waiting) == 0 {
		return fmt.Errorf("%w: no node is waiting to replace %s; if it is lost, start a node with its name and an empty data directory", ErrState, name)
	} else if len(waiting) > 1 {
		return fmt.Errorf("%w: several nodes are waiting to replace %s; stop all but one", ErrState, name)
	}
	slices.Sort(kept)
	if confirm != name {
		return fmt.Errorf("%w: replacing %s gives up its previous data directory permanently. Any write that had not reached a "+
			"running node with its log (%s) is lost, and deleted messages can return. The log holds only recent writes: %s. "+
			"If the previous directory still exists, start %[2]s with it instead. Otherwise, make sure that the previous "+
			"machine never starts again, and run 'broker cluster replace %[2]s --confirm %[2]s'",
			core.ErrInvalidArgument, name, cmp.Or(strings.Join(kept, ", "), "none"), stores)
	}
	if _, err := a.call(ctx, waiting[0].Address, admissionRequest{To: waiting[0].ID, Confirm: true}); err != nil {
		return fmt.Errorf("%w: %s did not receive the confirmation; try again: %w", ErrState, name, err)
	}
	r.logger.Warn("replacement of a log member confirmed", "member", name)
	return nil
}
