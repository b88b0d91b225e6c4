package operate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/status"
)

// Values of brokerStatus.Health.
const (
	healthOK          = "ok"
	healthDegraded    = "degraded"
	healthUnavailable = "unavailable" // the node reaches no primary
	healthStandby     = "standby"     // the node waits for a shared data directory
)

const maxStatusRows = 5 // of problems and of warnings, so that the table fits on a screen

// brokerStatus is the output of "broker status". A part that does not apply or could not be read is nil.
type brokerStatus struct {
	Version   string              `json:"version"`
	Node      string              `json:"node,omitempty"`
	Role      string              `json:"role"`
	Health    string              `json:"health"`
	Listeners map[string]string   `json:"listeners"`
	Checks    *adminapi.Checks    `json:"checks,omitzero"`
	Cluster   *status.Cluster     `json:"cluster,omitzero"`
	Shards    []adminapi.Shard    `json:"shards,omitempty"`
	Totals    *statusTotals       `json:"totals,omitzero"`
	Resources *adminapi.Resources `json:"resources,omitzero"` // of the primary
	Problems  []string            `json:"problems"`
	Warnings  []string            `json:"warnings"` // these do not affect Health

	// Queues that need attention; these do not affect Health either.
	Attention     []adminapi.Attention `json:"attention"`
	MoreAttention bool                 `json:"more_attention,omitzero"`
	Stopped       []string             `json:"stopped,omitempty"` // see adminapi.Overview
	Unattributed  []string             `json:"unattributed,omitempty"`
}

// statusTotals holds the counts of all shards.
type statusTotals struct {
	Queues         int   `json:"queues"`
	InternalQueues int   `json:"internal_queues"`
	Messages       int64 `json:"messages"`
	DeadLetters    int64 `json:"dead_letters"`
	Partial        bool  `json:"partial,omitzero"`
	// DeadLetters is a lower bound, because there are too many dead-letter queues to examine.
	MoreDeadLetters bool `json:"more_dead_letters,omitzero"`
}

// NewStatusCommand returns the command "broker status".
func NewStatusCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show a summary of a running broker and its problems",
		Long: "--admin may point to any node. Connections, disk and memory are those of that node's primary. Exits with 0\n" +
			"if the broker is healthy, even with warnings, with 1 if it has a problem, with 4 if the node cannot be\n" +
			"reached, and with 8 if there is no primary or the node is a standby on a shared directory.\n" +
			"Requires the monitor role.",
		Args: cobra.NoArgs,
	}
	c := command.AddClient(cmd)
	out := command.AddOutput(cmd, std.Out, "table")
	timeout := command.NewDuration(cmd, "timeout", 20*time.Second, "how long to wait for the responses")
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		ctx, cancel := context.WithTimeout(cmd.Context(), *timeout)
		defer cancel()
		s, err := readStatus(ctx, c)
		if errors.Is(err, context.DeadlineExceeded) {
			return command.Failf(command.ExitCannotConnect, "no response from %s within %v", c.Redacted(), *timeout)
		}
		if err = cmp.Or(err, cmd.Context().Err()); err != nil {
			return err
		}
		if err := out.Show(s, s.table(), s.Health); err != nil || s.Health == healthOK {
			return err
		}
		if s.Health == healthStandby {
			return command.Fail(command.ExitNotPrimary, command.ErrStandby)
		}
		if s.Health == healthUnavailable {
			return command.Failf(command.ExitNotPrimary, "no primary is reachable")
		}
		return command.Failf(command.ExitError, "the broker is degraded")
	})
	return cmd
}

// readStatus fails only if the node itself does not respond. Any other failure becomes a problem in the result.
func readStatus(ctx context.Context, c *command.Client) (*brokerStatus, error) {
	var node adminapi.Node
	if err := command.Call(ctx, c, adminapi.GetNode, nil, &node); errors.Is(err, command.ErrStandby) {
		return &brokerStatus{Role: "standby", Health: healthStandby}, nil
	} else if err != nil {
		return nil, err
	}
	s := &brokerStatus{
		Version:   node.Version,
		Node:      node.Name,
		Role:      "unknown",
		Listeners: node.Listeners,
		Checks:    node.Checks,
		Problems:  node.Problems,
		Warnings:  node.Warnings,
	}
	s.check("not ready", c.CheckHealth(ctx, adminapi.CheckReadiness, io.Discard))
	if node.SharedStorage {
		s.Role = "primary"
	} else if cluster, err := command.ClusterStatus(ctx, c); command.HasExitCode(err, command.ExitNotFound) {
		s.Role = "standalone"
	} else if s.check("cannot read the cluster's status", err) {
		s.Role = cluster.Role
		s.Cluster = &cluster
		s.Problems = append(s.Problems, cluster.Problems...)
		s.Warnings = slices.Clone(cluster.Warnings) // they include the node's own
	}
	if s.Cluster != nil && s.Cluster.Primary == "" {
		s.Health = healthUnavailable
	} else if s.check("cannot reach the primary", s.readResources(ctx, c)) {
		s.check("cannot list the shards", s.readShards(ctx, c))
		s.check("cannot count the messages", s.readTotals(ctx, c))
	}
	if len(s.Problems) > 0 {
		s.Health = cmp.Or(s.Health, healthDegraded)
	}
	s.Health = cmp.Or(s.Health, healthOK)
	return s, nil
}

// check records err as a problem, and reports whether it is nil.
func (s *brokerStatus) check(what string, err error) bool {
	if command.HasExitCode(err, command.ExitNotPrimary) {
		s.Health = healthUnavailable
	}
	if err != nil {
		s.Problems = append(s.Problems, what+": "+strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	return err == nil
}

func (s *brokerStatus) readResources(ctx context.Context, c *command.Client) error {
	var r adminapi.Resources
	if err := command.Call(ctx, c, adminapi.GetResources, nil, &r); err != nil {
		return err
	}
	s.Resources = &r
	if r.Memory.Alarm {
		s.Problems = append(s.Problems, "memory is low, so producers are refused")
	}
	if r.Memory.DeliveriesWait {
		s.Warnings = append(s.Warnings, "deliveries are waiting for memory that slow consumers hold; "+
			"lower their prefetch, or raise node.memory_limit")
	}
	if r.Disk != nil && r.Disk.Full {
		s.Problems = append(s.Problems, "the disk or the store is full, so producers are refused")
	}
	return nil
}

func (s *brokerStatus) readShards(ctx context.Context, c *command.Client) error {
	if s.Cluster == nil {
		return nil
	}
	var list adminapi.ShardList
	err := command.Call(ctx, c, adminapi.ListShards, nil, &list)
	s.Shards = list.Shards
	s.Problems = s.addFromShards(s.Problems, list.Problems)
	s.Warnings = s.addFromShards(s.Warnings, list.Warnings)
	return err
}

// addFromShards appends the reports of all shards to those of the node's own shard, without repeating any.
func (s *brokerStatus) addFromShards(own, all []string) []string {
	for _, report := range all {
		if !slices.Contains(own, strings.TrimPrefix(report, fmt.Sprintf("shard %d: ", s.Cluster.Shard))) {
			own = append(own, report)
		}
	}
	return own
}

func (s *brokerStatus) readTotals(ctx context.Context, c *command.Client) error {
	var o adminapi.Overview
	if err := command.Call(ctx, c, command.With(adminapi.GetOverview, "limit", "1"), nil, &o); err != nil {
		return err
	}
	s.Totals = &statusTotals{
		Queues:         o.Queues,
		InternalQueues: o.InternalQueues,
		Messages:       o.Messages,
		Partial:        o.Partial,
	}
	s.Totals.MoreDeadLetters = o.MoreDeadLetters
	s.Problems = append(s.Problems, o.Problems...)
	s.Attention = o.Attention
	s.MoreAttention = o.MoreAttention
	s.Stopped = o.Stopped
	s.Unattributed = o.Unattributed
	for _, q := range o.DeadLetters {
		s.Totals.DeadLetters += q.Stats.Messages
	}
	if o.Partial {
		s.Problems = append(s.Problems, "the totals are "+command.PartialCounts)
	}
	return nil
}

func (s *brokerStatus) table() (t command.Table) {
	t.Add("version", command.Dash(s.Version))
	if s.Node != "" {
		t.Add("node", s.Node)
	}
	t.Add("role", s.Role)
	t.Add("health", s.Health)

	var listeners []string
	for _, name := range command.SortedKeys(s.Listeners) {
		listeners = append(listeners, name+" "+s.Listeners[name])
	}
	addWrapped(&t, "listeners", listeners)
	if c := s.Checks; c != nil {
		state := map[bool]string{true: "on", false: "off"}
		t.Add("checks", fmt.Sprintf("logins %s, access-keys %s, acl %s, admin logins %s",
			state[c.Logins], state[c.AccessKeys], state[c.ACL], state[c.AdminLogins]))
		if len(c.AllowAnonymous) > 0 {
			t.Add("", "anonymous clients are allowed on "+strings.Join(c.AllowAnonymous, ", "))
		}
	}

	var nodes []string
	owner := "" // in a cluster, the resources below are those of the primary
	if c := s.Cluster; c != nil {
		owner = " on " + c.Primary
		t.Add("cluster", fmt.Sprintf("primary %s, epoch %d; node failures tolerated: %d",
			command.Dash(c.Primary), c.Epoch, c.FailuresTolerated))
		for _, n := range c.Nodes {
			if !n.Reachable {
				n.Role = "unreachable"
			}
			nodes = append(nodes, n.Node+" "+n.Role)
		}
	}
	addWrapped(&t, "nodes", nodes)

	var shards []string
	for _, shard := range s.Shards {
		if shard.Suspended {
			shard.State = "suspended"
		} else if !shard.Reachable && shard.State != adminapi.ShardRetired {
			shard.State = "unreachable"
		}
		shards = append(shards, fmt.Sprint(shard.Shard, " ", shard.State))
	}
	addWrapped(&t, "shards", shards)

	if all := s.Totals; all != nil {
		t.Add("queues", fmt.Sprintf("%d, and %d internal", all.Queues, all.InternalQueues))
		t.Add("messages",
			fmt.Sprintf("%s (%s in dead-letter queues)", command.AtLeast(all.Partial, command.Count(all.Messages)),
				command.AtLeast(all.Partial || all.MoreDeadLetters, command.Count(all.DeadLetters))))
	}
	if r := s.Resources; r != nil {
		connections := fmt.Sprint(r.Connections.Total, " ", clientsText(r.Connections.ByProtocol))
		t.Add("connections"+owner, strings.TrimSpace(connections))
		t.Add("disk"+owner, diskText(r.Disk))
		t.Add("memory"+owner, usageText(r.Memory.ResidentBytes, r.Memory.LimitBytes))
	}

	addFirst(&t, "problem", s.Problems)
	addFirst(&t, "warning", slices.DeleteFunc(slices.Clone(s.Warnings), s.isQuotedByProblem))
	addFirst(&t, "stopped", s.Stopped)
	if len(s.Stopped) > 0 {
		t.Add("", "their users are disabled, removed or anonymous, or lack a permission; "+
			"restore the access, or adopt or delete them (docs/deploy/permissions.md); 'broker sns resume' adopts a webhook")
	}
	addFirst(&t, "no owner", s.Unattributed)
	if len(s.Unattributed) > 0 {
		t.Add("", "an anonymous client may have made these, but they keep running; "+
			"adopt or delete them (docs/deploy/permissions.md)")
	}
	for _, q := range s.Attention {
		t.Add("needs attention", q.Name+": "+q.Text)
	}
	if s.MoreAttention {
		t.Add("", "and more queues")
	}
	if len(s.Attention) > 0 {
		t.Add("", "for details, run 'broker queue explain NAME'")
	}
	return t
}

// isQuotedByProblem reports whether a warning has become a problem, so that the table need not show it twice.
func (s *brokerStatus) isQuotedByProblem(warning string) bool {
	return slices.ContainsFunc(s.Problems, func(problem string) bool { return strings.Contains(problem, warning) })
}

func diskText(d *adminapi.DiskUsage) string {
	if d == nil {
		return "none; messages are kept in memory and lost on exit"
	}
	return fmt.Sprintf("store %s; free %s", usageText(d.StoreBytes, d.LimitBytes), usageText(d.FreeBytes, d.TotalBytes))
}

// usageText formats a size with its limit, unless that is 0.
func usageText(used, limit int64) string {
	if limit == 0 {
		return command.BytesText(used)
	}
	return command.BytesText(used) + " of " + command.BytesText(limit)
}

// addWrapped adds a list with three items per row.
func addWrapped(t *command.Table, title string, items []string) {
	for row := range slices.Chunk(items, 3) {
		t.Add(title, strings.Join(row, ", "))
		title = ""
	}
}

// addFirst adds a row for each of the first maxStatusRows items.
func addFirst(t *command.Table, title string, items []string) {
	for _, item := range items[:min(len(items), maxStatusRows)] {
		t.Add(title, item)
	}
	if rest := len(items) - maxStatusRows; rest > 0 {
		t.Add("", fmt.Sprintf("and %d more; use -o yaml to see all", rest))
	}
}
