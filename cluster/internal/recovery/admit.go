package recovery

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/printable"
)

// Report describes a node and its list of log members.
type Report struct {
	Self      LogMember   `json:"self"` // without Version and Moves
	ClusterID string      `json:"cluster_id,omitempty"`
	Log       []LogMember `json:"log,omitempty"`

	Confirmed  bool   `json:"confirmed,omitempty"`
	HasLog     bool   `json:"has_log,omitempty"`
	Checked    bool   `json:"checked,omitempty"`    // the log has been checked for damage since the node started
	Rebuilding bool   `json:"rebuilding,omitempty"` // the log is missing, or has forgotten something and not caught up
	Stopped    bool   `json:"stopped,omitempty"`    // the log replica has stopped, for example on a full disk
	Primary    string `json:"primary,omitempty"`    // as of the node's last status check
}

// RecordedIn reports whether the list gives the reporting node's name to that node's data directory.
func (r *Report) RecordedIn(list []LogMember) bool {
	return FindMember(list, r.Self.Node).ID == r.Self.ID
}

// View is what a node knows about the log members after it has asked the other processes that run under their names.
type View struct {
	ClusterID string
	Log       []LogMember // the newest known entry for each name

	reports []Report
	members []Report // the reports of the other members of this node's cluster
}

// NewView combines a node's saved cluster ID and list of log members with the lists in the reports.
func NewView(self LogMember, clusterID string, saved []LogMember, reports []Report) View {
	v := View{ClusterID: clusterID, Log: saved, reports: reports}
	recorded := FindMember(saved, self.Node).ID == self.ID
	for _, r := range reports {
		// A new cluster's first node has put this node on its list. That replaces any list that came with copied data.
		if !recorded && r.ClusterID != v.ClusterID && FindMember(r.Log, self.Node).ID == self.ID {
			v.ClusterID = r.ClusterID
			v.Log = r.Log
		}
	}
	for _, r := range reports {
		if r.ClusterID != "" && r.RecordedIn(r.Log) && r.ClusterID == cmp.Or(v.ClusterID, r.ClusterID) {
			v.ClusterID = r.ClusterID
			v.Log = MergeMembers(v.Log, r.Log)
		}
	}
	for _, r := range reports {
		if r.Self.Node != self.Node && r.ClusterID == v.ClusterID && r.RecordedIn(r.Log) && r.RecordedIn(v.Log) {
			v.members = append(v.members, r)
		}
	}
	return v
}

// Holder returns the process that holds a name, if it has responded. A node must stop if another holds its name.
func (v View) Holder(name string) (holder LogMember, running bool) {
	held := FindMember(v.Log, name)
	for _, r := range v.reports {
		if r.Self.ID == held.ID && r.Self.Address == held.Address {
			return r.Self, true
		}
	}
	return LogMember{}, false
}

// Admission is the result of [Admit].
type Admission struct {
	Action   Action // Wait, Found, Rejoin or Replace
	Obstacle string // the reason to wait

	// Claim is the node's entry. Its version follows that of the entry that it assumes, so [Record] refuses it if a newer
	// entry has appeared.
	Claim LogMember
	Ask   []LogMember // the members that must record Claim before the node calls Save

	clusterID string
	log       []LogMember
}

// Save returns the cluster ID and the list that an admitted node must save in place of the given ones.
func (a Admission) Save(clusterID string, saved []LogMember) (string, []LogMember) {
	list := a.log
	if a.Action != Found && clusterID == a.clusterID {
		list = MergeMembers(list, saved) // keep the claims that the node has recorded in the meantime
	}
	return a.clusterID, MergeMembers(list, []LogMember{a.Claim})
}

// Admit decides whether a node may start its log replica. The position is that of its store, or zero if it has none.
// See ADR 21.
func Admit(self Report, at change.LogPosition, v View) Admission {
	name := self.Self.Node
	members := v.members
	held := FindMember(v.Log, name)
	// The recorded directory has been admitted before, unless its claim is still in progress.
	known := held.ID == self.Self.ID && (self.RecordedIn(self.Log) || held.Version == 0)
	others := otherNodes(v.Log, name, members, v.reports)
	switch {
	case known && len(members) == 0:
		return Admission{Obstacle: "waiting for the log; " + v.describeAbsent(name)}
	case !known && len(members) > 0 && restored(at):
		return Admission{Obstacle: "this node holds a restored backup, " +
			"but log members of the previous cluster are running; " +
			"start them with empty data directories"}
	case !known && len(others) < LogMemberCount-1:
		return Admission{
			Obstacle: "waiting for all 3 nodes, which a new data directory requires; " + v.describeAbsent(name),
		}
	case !known && len(members) == 0:
		return found(self, others)
	case !known && !self.Confirmed:
		if obstacle := AwaitsStopped(name, members); obstacle != "" {
			return Admission{Obstacle: obstacle}
		}
		if obstacle := possibleLoss(held, members); obstacle != "" {
			return Admission{Obstacle: obstacle}
		}
	}

	claim := self.Self
	claim.Version = held.Version
	claim.Moves = held.Moves
	moved := held.Address != claim.Address
	switch {
	case held.ID != claim.ID:
		claim.Version++
		claim.Moves = 0
	case moved && known:
		claim.Moves++
	case moved:
		claim.Version++
	}

	a := Admission{Action: Replace, Claim: claim, clusterID: v.ClusterID, log: v.Log}
	if known {
		a.Action = Rejoin
	}
	if !known || claim.Newer(held) {
		for _, r := range members {
			a.Ask = append(a.Ask, r.Self)
		}
	}
	return a
}

// Record returns why a member with the given list refuses another node's claim, or "" if it accepts it. The argument
// connected says whether the member's log replica is connected to a node with the claimed name.
func Record(list []LogMember, claim LogMember, connected bool) (refusal string) {
	switch held := FindMember(list, claim.Node); {
	case claim.Newer(held) && connected:
		return "it is still connected to the previous node with this name"
	case held.Newer(claim):
		return "another node claims this name"
	}
	return ""
}

// AwaitsStopped returns why replacing the named member has to wait for another member's stopped replica, or "" if there is
// none. A new log is rebuilt from both other replicas, so the replacement would only lock out the previous directory.
func AwaitsStopped(name string, reports []Report) (obstacle string) {
	for _, r := range reports {
		if r.Stopped && r.Self.Node != name {
			return fmt.Sprintf("a new %s cannot join while the log replica on %s is stopped; "+
				"free some space on %[2]s or repair its disk, or start the previous %[1]s with its data", name, r.Self.Node)
		}
	}
	return ""
}

// possibleLoss returns why replacing a log member could lose data. It returns "" if the reports show that the other members
// have all of its data.
func possibleLoss(old LogMember, members []Report) (obstacle string) {
	some := func(f func(Report) bool) bool { return slices.ContainsFunc(members, f) }
	switch {
	case len(members) < LogMemberCount-1 || some(func(r Report) bool { return r.Rebuilding }):
		return needsConfirmation(old.Node)
	case some(func(r Report) bool { return !r.Checked }):
		return "waiting for the other log members to check their logs"
	case old.Witness:
		return ""
	case members[0].Primary != "" && members[0].Primary != old.Node && members[0].Primary == members[1].Primary:
		return "" // one report is not enough: a node that was paused still names the primary from before the pause
	}
	// The log holds only recent writes. Only a primary proves that another broker has the rest. After a power failure,
	// the log may need all three nodes before there can be a primary, and then the operator must decide.
	return fmt.Sprintf("no other broker has become the primary, so the previous %s may have the only current data; "+
		"start it with that data, or run %s", old.Node, replaceHint(old.Node))
}

// found starts a new list, because none of the three nodes is on an existing one. Only the node whose name sorts first
// does so. The others find themselves on that node's list.
func found(self Report, others []Report) Admission {
	all := append(others, self)
	slices.SortFunc(all, func(a, b Report) int { return strings.Compare(a.Self.Node, b.Self.Node) })
	var list []LogMember
	for _, r := range all {
		// If only some nodes have a log, the logs of the others were lost.
		if !r.HasLog && !r.Confirmed && slices.ContainsFunc(all, func(r Report) bool { return r.HasLog }) {
			return Admission{Obstacle: needsConfirmation(r.Self.Node)}
		}
		list = append(list, r.Self)
	}
	if list[0].Node != self.Self.Node {
		return Admission{Obstacle: "waiting for " + list[0].Node + " to start the list of log members"}
	}
	return Admission{Action: Found, Claim: self.Self, clusterID: self.Self.ID, log: list}
}

func needsConfirmation(node string) string {
	return fmt.Sprintf("more than one log member has lost its data; "+
		"start them with their data, or run %s", replaceHint(node))
}

func replaceHint(node string) string { return printable.Hint("broker", "cluster", "replace", node) }

// otherNodes returns at most one report for each log member other than self. It prefers the reports in members.
// Otherwise it takes a node that is itself waiting to be recorded.
func otherNodes(list []LogMember, self string, members, reports []Report) (others []Report) {
	unrecorded := slices.DeleteFunc(slices.Clone(reports), func(r Report) bool { return r.RecordedIn(r.Log) })
	candidates := slices.Concat(members, unrecorded)
	for _, l := range list {
		i := slices.IndexFunc(candidates, func(r Report) bool { return r.Self.Node == l.Node })
		if l.Node != self && i >= 0 {
			others = append(others, candidates[i])
		}
	}
	return others
}

// describeAbsent lists the log members other than self that are not among v.members, and says what runs in their place.
func (v View) describeAbsent(self string) string {
	var absent []string
	for _, l := range v.Log {
		named := func(r Report) bool { return r.Self.Node == l.Node }
		switch i := slices.IndexFunc(v.reports, named); {
		case l.Node == self || slices.ContainsFunc(v.members, named):
		case i < 0:
			absent = append(absent, l.Node)
		case v.reports[i].RecordedIn(v.reports[i].Log) && v.reports[i].ClusterID != v.ClusterID:
			absent = append(absent, l.Node+" (the running node with this name belongs to another cluster)")
		default:
			absent = append(absent, l.Node+" (a replacement is waiting; see "+replaceHint(l.Node)+")")
		}
	}
	return "unreachable log members: " + strings.Join(absent, ", ")
}
