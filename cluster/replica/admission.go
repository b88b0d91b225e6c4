package replica

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/cluster/internal/gossip"
	"github.com/leasemq/broker/cluster/internal/recovery"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/wait"
)

// callTimeout is how long a node has to respond to an admissionRequest.
const callTimeout = 2 * time.Second

// admission makes sure that only one process votes under each log member's name. See ADR 21.
//
// Each log member saves which data directory holds each of the three names, and its log replica exchanges messages only
// with those directories. The members merge their lists over gossip, which works without a log replica. A node starts
// its log replica only after it has been admitted:
//   - The recorded directory needs a response from one other member.
//   - Any other directory must first be recorded by both other members.
//   - Three new directories start a new list.
type admission struct {
	opts    *Options
	members *membership
	meta    *metadataFile
	log     *logClient
	network *network
	started time.Time
	latest  *atomic.Pointer[status.Cluster] // the most recent result of Replica.Status

	confirmed atomic.Bool  // an operator has let this node replace a log member despite a possible loss
	joined    atomic.Bool  // this node has been admitted, so its log replica may be running
	obstacle  atomic.Value // holds a string that says why this node has not been admitted yet
}

// admissionRequest asks a node for its admissionReport. The other fields apply only if To is the receiver's ID.
type admissionRequest struct {
	To      string              `json:"to,omitempty"`
	Claim   *recovery.LogMember `json:"claim,omitempty"`   // an entry to record
	Confirm bool                `json:"confirm,omitempty"` // passes on an operator's confirmation
}

// admissionReport is the response to an admissionRequest.
type admissionReport struct {
	recovery.Report
	Uptime  time.Duration `json:"uptime"`
	Refusal string        `json:"refusal,omitempty"` // why the request's claim is not in effect yet
}

func (a *admission) report() recovery.Report {
	md := a.meta.get()
	self := a.members.gossip.Self()
	r := recovery.Report{
		Self: recovery.LogMember{
			Node:    md.Node,
			LogAddr: self.Node.LogAddr,
			Witness: a.opts.Witness,
			ID:      md.ID,
			Address: self.Address,
		},
		ClusterID: md.ClusterID,
		Log:       md.Log,
		Confirmed: a.confirmed.Load(),
		HasLog:    hasLog(a.opts.Dir),
		Primary:   confirmedPrimary(a.latest.Load()),
	}
	r.Rebuilding = !r.HasLog
	if replica := a.log.replica(); replica != nil {
		checked, fenced := replica.Condition()
		r.Checked = checked
		r.Stopped = replica.Stopped()
		r.Rebuilding = r.Rebuilding || fenced
	}
	return r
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
	r := admissionReport{Report: a.report(), Uptime: time.Since(a.started), Refusal: refusal}
	encoded, _ = json.Marshal(r) // cannot fail for this type
	return encoded
}

// record saves another node's claim to a name. It returns "" once the claim is durable and, if it replaces a data
// directory, the log replica can no longer talk to the old one. Otherwise it returns the reason.
func (a *admission) record(claim recovery.LogMember) (refusal string) {
	replica := a.log.replica()
	connected := replica != nil && replica.Connected(claim.Node)
	if refusal := recovery.Record(a.meta.get().Log, claim, connected); refusal != "" {
		return refusal
	}
	// A move need not be durable, so a full disk does not stop another node from starting at a new address.
	replaces := claim.Moves == 0
	if err := a.merge([]recovery.LogMember{claim}); err != nil && replaces {
		return "it cannot save the list of log members: " + err.Error()
	}
	// Another claim may have been saved at the same time.
	return recovery.Record(a.meta.get().Log, claim, false)
}

// merge saves the entries that are newer than this node's, and disconnects the data directories that they replace. If one
// gives this node's name to another directory, it also marks the node as replaced.
func (a *admission) merge(entries []recovery.LogMember) error {
	defer a.members.notify()
	defer a.network.transport.CloseRefused()
	return a.meta.update(func(md *metadata) {
		recorded := md.recorded()
		md.Log = recovery.MergeMembers(md.Log, entries)
		if recorded && !md.recorded() {
			md.Refused = fmt.Sprintf("node %s has been replaced by the node at %s",
				md.Node, recovery.FindMember(md.Log, md.Node).Address)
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
func (a *admission) survey(ctx context.Context, list []recovery.LogMember) (reports []recovery.Report) {
	addresses := map[netip.AddrPort]bool{}
	for _, l := range list {
		addresses[l.Address] = true
	}
	for _, peer := range a.members.gossip.Members() {
		if peer.State == gossip.Alive && recovery.FindMember(list, peer.Node.Name).Node != "" {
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
			r, err := a.call(ctx, address, admissionRequest{})
			if err == nil && r.Self.Address != own && recovery.FindMember(list, r.Self.Node).Node != "" {
				mu.Lock()
				defer mu.Unlock()
				reports = append(reports, r.Report)
			}
		})
	}
	calls.Wait()
	return reports
}

// duplicateError refuses this node because another process runs under its name.
func (a *admission) duplicateError(other recovery.LogMember) error {
	if other.ID != a.meta.get().ID {
		return fmt.Errorf("node %s is already running at %s; stop that node first, or use another name (--node)",
			other.Node, other.Address)
	}
	// Both processes use snapshots of one disk. This one must never vote, not even after the other has stopped,
	// because it will have missed what the other acknowledged.
	err := a.meta.update(func(md *metadata) {
		md.Refused = fmt.Sprintf("node %s was already running at %s, on a copy of this data directory",
			md.Node, other.Address)
	})
	return errors.Join(a.meta.get().refusal(), err)
}

// checkName fails if an older process runs under this node's name. It is for brokers without a log replica. They need
// no admission, because the log itself rejects conflicting writes.
func (a *admission) checkName(ctx context.Context) error {
	for _, address := range a.members.gossip.Namesakes() {
		r, err := a.call(ctx, address, admissionRequest{})
		if err == nil && r.Self.Node == a.opts.Node && r.Uptime > time.Since(a.started) {
			return a.duplicateError(r.Self)
		}
	}
	return nil
}

// await returns once this node may start its log replica. The metadata must list the names of the log members.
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

// view surveys the other nodes. If this node is a recorded member, it saves the resulting list. It fails if this node
// has been replaced, or if another process holds its name.
func (a *admission) view(ctx context.Context) (recovery.View, error) {
	reports := a.survey(ctx, a.meta.get().Log)
	md := a.meta.get()
	v := recovery.NewView(recovery.LogMember{Node: md.Node, ID: md.ID}, md.ClusterID, md.Log, reports)
	if md.recorded() && !slices.Equal(v.Log, md.Log) {
		_ = a.merge(v.Log) // on a full disk, the list still takes effect in memory
	}
	err := a.meta.get().refusal()
	if other, running := v.Holder(md.Node); running && err == nil {
		err = a.duplicateError(other)
	}
	return v, err
}

// attempt makes one attempt to have this node admitted. It returns "" on success, and otherwise the reason to wait. An
// error means that the node must stop.
func (a *admission) attempt(ctx context.Context) (obstacle string, err error) {
	self := a.report()
	v, err := a.view(ctx)
	if err != nil {
		return "", err
	}
	var at change.LogPosition
	if store := a.opts.Storage.Current(); store != nil {
		at = store.Applied()
	}
	step := recovery.Admit(self, at, v)
	obstacle = step.Obstacle
	for _, peer := range step.Ask {
		r, err := a.call(ctx, peer.Address, admissionRequest{To: peer.ID, Claim: &step.Claim})
		if err != nil {
			r.Refusal = "it does not respond"
		}
		if r.Refusal != "" {
			obstacle = cmp.Or(obstacle, fmt.Sprintf("waiting for %s to record this node: %s", peer.Node, r.Refusal))
		}
	}
	if obstacle != "" {
		return obstacle, nil
	}
	if step.Action == recovery.Replace {
		a.opts.Logger.Warn("this node replaces a log member",
			"previous_address", recovery.FindMember(v.Log, self.Self.Node).Address, "confirmed", self.Confirmed)
	}
	err = a.meta.update(func(md *metadata) { md.ClusterID, md.Log = step.Save(md.ClusterID, md.Log) })
	if self.RecordedIn(self.Log) {
		return "", nil // a full disk must not prevent a restart, and the other members have saved any move
	}
	return "", err
}

// follow runs until ctx is canceled, or returns an error once this node must stop. It keeps an admitted node's list
// current. It asks the other nodes only while the status shows a problem, as it does on a node that has been replaced.
func (a *admission) follow(ctx context.Context) (err error) {
	for err == nil && wait.For(ctx.Done(), monitorInterval) {
		md := a.meta.get()
		if !a.opts.embeddedLog() || md.added() {
			err = a.checkName(ctx)
		} else if a.joined.Load() && a.latest.Load().Problems != nil {
			_, err = a.view(ctx)
		}
		err = cmp.Or(err, a.meta.get().refusal())
	}
	return err
}

// Replace lets a waiting node take over a log member's name although acknowledged writes may be lost. It may be called
// on any node. Unless confirm equals name, it changes nothing and returns an error that describes the possible loss.
func (r *Replica) Replace(ctx context.Context, name, confirm string) error {
	a := r.admission
	list := r.meta.get().Log
	if recovery.FindMember(list, name).Node == "" {
		return fmt.Errorf("%w: no log member is named %.100q", core.ErrInvalidArgument, name)
	}
	reports := append(a.survey(ctx, list), a.report())
	var waiting []recovery.LogMember
	var kept []string
	stores := "no running broker has its data, so every message is lost unless you restore a backup"
	for _, report := range reports {
		if report.Self.Node == name && !report.RecordedIn(report.Log) {
			waiting = append(waiting, report.Self)
		} else if !report.Rebuilding {
			kept = append(kept, report.Self.Node)
			if !report.Self.Witness {
				stores = "if no running broker has applied the older ones, they are lost too"
			}
		}
	}
	if len(waiting) == 0 {
		return fmt.Errorf("%w: no node is waiting to replace %s", ErrState, name)
	} else if len(waiting) > 1 {
		return fmt.Errorf("%w: several nodes are waiting to replace %s; stop all but one", ErrState, name)
	}
	if obstacle := recovery.AwaitsStopped(name, reports); obstacle != "" {
		return fmt.Errorf("%w: %s", ErrState, obstacle)
	}
	slices.Sort(kept)
	if confirm != name {
		return fmt.Errorf("%w: replacing %s gives up its previous data directory permanently. "+
			"Any write that had not reached a running node with its log (%s) is lost, "+
			"and deleted messages can return. The log holds only recent writes: %s. "+
			"If the previous directory still exists, start %[2]s with it instead. "+
			"Otherwise, make sure that the previous "+
			"machine never starts again, and run %[5]s",
			core.ErrInvalidArgument, name, cmp.Or(strings.Join(kept, ", "), "none"), stores,
			printable.Hint("broker", "cluster", "replace", name, "--yes"))
	}
	if _, err := a.call(ctx, waiting[0].Address, admissionRequest{To: waiting[0].ID, Confirm: true}); err != nil {
		return fmt.Errorf("%w: %s did not receive the confirmation; try again: %w", ErrState, name, err)
	}
	r.logger.Warn("replacement of a log member confirmed", "member", name)
	return nil
}
