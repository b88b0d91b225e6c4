package operate

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/cmd/cli/internal/demo"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/plugins"
)

// NewClusterCommand returns the command "broker cluster".
func NewClusterCommand(std command.Streams, list []plugins.Plugin) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "cluster",
		Short: "Inspect and manage a cluster",
		Long: "--admin may point to any node of the cluster. " +
			"In a sharded cluster, a command acts on that node's shard.",
		Args: command.OnlyCommands,
		RunE: command.Action(command.NeedSubcommand),
	}
	c := command.AddClient(cmd)
	cmd.AddCommand(
		newClusterStatusCommand(std, c),
		newClusterHandoverCommand(std, c),
		newClusterRemoveCommand(std, c),
		newClusterReplaceCommand(std, c),
		newClusterVerifyCommand(std, c),
		newClusterReseedCommand(std, c),
		demo.NewCommand(std, list),
	)
	return cmd
}

func newClusterStatusCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the cluster's health and nodes",
		Long: "Shows the cluster as seen by the node at --admin. Reports the problem and exits with 1 if there is\n" +
			"no primary, a node is unreachable or not replicating, a log replica is not current, a store is damaged,\n" +
			"a standby is far behind or cannot reach the primary, a disk or network is slow, a clock is wrong,\n" +
			"or two nodes have the same name. It then adds the replication counters, which -o yaml always shows.",
		Args: cobra.NoArgs,
	}
	out := command.AddOutput(cmd, std.Out, "table")
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		if err := c.Choose(cmd.Context(), command.Needs{}); err != nil {
			return err
		}
		st, err := command.ClusterStatus(cmd.Context(), c)
		if err != nil {
			return err
		}
		var names []string
		for _, n := range st.Nodes {
			names = append(names, n.Node)
		}
		t := briefNodeTable(st.Nodes)
		if len(st.Problems) > 0 {
			t = fullNodeTable(st.Nodes)
		}
		if out.Format == "table" {
			for _, line := range clusterSummary(st) {
				for _, part := range wrap(line, statusColumns) {
					command.PrintEscaped(std.Out, "%s\n", part)
				}
			}
			command.PrintEscaped(std.Out, "\n")
		}
		if err := out.Show(st, t, names...); err != nil {
			return err
		}
		return reportHealth(std, clusterVerdict(st), st.Warnings, st.Problems)
	})
	return cmd
}

// statusColumns is the width in which the status of a healthy cluster fits.
const statusColumns = 100

func clusterVerdict(st status.Cluster) string {
	switch {
	case st.Primary == "":
		return "unavailable"
	case len(st.Problems) > 0:
		return "degraded"
	}
	return "healthy"
}

// clusterSummary returns the lines above the table of nodes. The first is the verdict.
func clusterSummary(st status.Cluster) []string {
	healthy := len(st.Problems) == 0
	primary := "no primary"
	if st.Primary != "" {
		primary = "primary " + st.Primary
	}
	verdict := clusterVerdict(st) + ": " + primary
	self := "this node: " + st.Node + " is " + st.Role
	if st.Shard != 0 || st.Shards > 1 {
		self += fmt.Sprintf(" in shard %d; for the other shards, run 'broker shard ls'", st.Shard)
	}
	lines := []string{fmt.Sprintf("%s, node failures tolerated: %d", verdict, st.FailuresTolerated), self}
	l := st.Log
	if !healthy {
		var replicas []string
		for _, r := range l.Replicas {
			replicas = append(replicas, r.Name+" "+r.State)
		}
		records := "-"
		if l.Last > 0 || l.MaxBytes > 0 { // otherwise, the log has not responded
			records = fmt.Sprintf("%d to %d, %s", l.First, l.Last, command.BytesText(l.Bytes))
		}
		if l.MaxBytes > 0 {
			records += " of " + command.BytesText(l.MaxBytes)
		}
		lines = append(lines,
			fmt.Sprintf("epoch %d; log generation %d, led by %s, records %s",
				st.Epoch, st.Generation, command.Dash(l.Leader), records),
			"log replicas: "+command.Dash(strings.Join(replicas, ", ")))
	}
	switch {
	case l.HoldsAllData == nil:
	case *l.HoldsAllData:
		lines = append(lines,
			"the database holds all data ("+command.BytesText(l.Bytes)+"), so the brokers need no disks")
	default:
		lines = append(lines, "the database does not hold all data yet; keep the brokers' disks until it does")
	}
	if l.Commit > 0 {
		lines = append(lines, "database commit time: "+millisecondsText(l.Commit))
	}
	for _, n := range st.Nodes {
		if healthy && n.Warning != "" { // otherwise, the table has it
			lines = append(lines, "warning: "+n.Node+": "+n.Warning)
		}
	}
	return append(lines, secretLines(st.Nodes)...)
}

// wrap breaks text at spaces into lines of at most width bytes, and indents all but the first.
func wrap(text string, width int) (lines []string) {
	for word := range strings.FieldsSeq(text) {
		switch last := len(lines) - 1; {
		case last < 0:
			lines = append(lines, word)
		case len(lines[last])+len(word) < width:
			lines[last] += " " + word
		default:
			lines = append(lines, "  "+word)
		}
	}
	return lines
}

// briefNodeTable describes the nodes of a healthy cluster. It omits the last columns if long names leave no space.
func briefNodeTable(nodes []status.Node) command.Table {
	rows := [][]string{{"NODE", "ROLE", "LAG", "RTT", "FSYNC", "VERSION", "CLIENTS"}}
	for _, n := range nodes {
		rows = append(rows, []string{
			n.Node, n.Role, decimal(n.Lag), millisecondsText(n.RoundTrip), millisecondsText(n.Fsync),
			command.Dash(n.Version), command.Dash(clientsText(n.Clients)),
		})
	}
	const gap, essential = 2, 2 // spaces between columns; NODE and ROLE
	columns := 0
	for width := -gap; columns < len(rows[0]); columns++ {
		widest := slices.MaxFunc(rows, func(a, b []string) int { return len(a[columns]) - len(b[columns]) })
		width += gap + len(widest[columns])
		if width > statusColumns && columns >= essential {
			break
		}
	}
	for i := range rows {
		rows[i] = rows[i][:columns]
	}
	return command.Table{Header: rows[0], Rows: rows[1:]}
}

// fullNodeTable has everything that the runbook and the recovery procedures refer to.
func fullNodeTable(nodes []status.Node) command.Table {
	t := command.Table{Header: []string{
		"NODE", "ROLE", "EPOCH", "APPLIED", "DURABLE", "LAG", "RTT", "FSYNC", "REACHABLE",
		"LOG", "STORE", "RELAY", "VERSION", "CLIENTS", "ADMIN", "WARNING",
	}}
	for _, n := range nodes {
		counter := decimal
		if !n.Reachable {
			counter = func(uint64) string { return "-" }
		}
		t.Add(n.Node, n.Role, counter(n.Epoch), counter(n.Applied), counter(n.Durable), counter(n.Lag),
			millisecondsText(n.RoundTrip), millisecondsText(n.Fsync), yesNo(n.Reachable), yesNo(n.LogMember),
			command.Dash(n.Store), command.Dash(n.Relay), command.Dash(n.Version), command.Dash(clientsText(n.Clients)),
			command.Dash(adminapi.Address(n.Addresses)), command.Dash(n.Warning))
	}
	return t
}

// millisecondsText formats a measurement, which is unknown if it is 0.
func millisecondsText(ms float64) string {
	if ms == 0 {
		return "-"
	}
	return strconv.FormatFloat(ms, 'f', 1, 64) + "ms"
}

// reportHealth prints the warnings of a cluster. It returns an error that lists the problems, or nil if there are none.
func reportHealth(std command.Streams, verdict string, warnings, problems []string) error {
	for _, warning := range warnings {
		command.PrintEscaped(std.Err, "warning: %s\n", warning)
	}
	if len(problems) == 0 {
		return nil
	}
	return command.Failf(command.ExitError, "%s: %s", verdict, strings.Join(problems, "; "))
}

// handoverResult is the output of "cluster handover".
type handoverResult struct {
	Primary  string            `json:"primary"`
	Previous string            `json:"previous"`
	Epoch    uint64            `json:"epoch"`
	Duration adminapi.Duration `json:"duration"` // time from the request until the new primary was observed
}

func newClusterHandoverCommand(std command.Streams, c *command.Client) *cobra.Command {
	var to string
	cmd := &cobra.Command{
		Use:   "handover",
		Short: "Transfer the primary role to another node",
		Long: "The primary commits its pending writes and steps down. Clients see a brief pause, and no acknowledged\n" +
			"write is lost. Any node accepts the request and forwards it to the primary.",
		Args: cobra.NoArgs,
	}
	out := command.AddOutput(cmd, std.Out, "table")
	cmd.Flags().StringVar(&to, "to", "", "`NODE` to promote (default: any standby)")
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		ctx := cmd.Context()
		st, err := command.ClusterStatus(ctx, c)
		if err != nil {
			return err
		}
		res := handoverResult{Primary: st.Primary, Previous: st.Primary, Epoch: st.Epoch}
		if to != "" && to == st.Primary {
			command.PrintEscaped(std.Err, "%s is already the primary\n", to)
		} else if res, err = handOver(ctx, c, st, to); err != nil {
			return err
		}
		t := command.Table{Header: []string{"PRIMARY", "PREVIOUS", "EPOCH", "DURATION"}}
		t.Add(res.Primary, res.Previous, decimal(res.Epoch), time.Duration(res.Duration).String())
		if err := out.Show(res, t, res.Primary); err != nil {
			return err
		}
		switch {
		case res.Epoch != st.Epoch && res.Primary == st.Primary:
			return command.Failf(command.ExitError, "%s is primary again: no other node was promoted", res.Primary)
		case to != "" && res.Primary != to:
			return command.Failf(command.ExitError, "%s became primary instead of %s", res.Primary, to)
		}
		return nil
	})
	return cmd
}

// handOver asks the cluster to move the primary role to another broker, and waits for the new primary. The client may
// be connected to any node.
func handOver(ctx context.Context, c *command.Client, st status.Cluster, to string) (handoverResult, error) {
	none := handoverResult{}
	if st.Primary == "" {
		return none, command.Failf(command.ExitNotPrimary, "cannot hand over: no node is primary")
	}
	start := time.Now()
	if err := command.Call(ctx, c, adminapi.HandOver, adminapi.HandoverRequest{To: to}, nil); err != nil {
		return none, err
	}
	timeout := time.NewTimer(command.FailoverTimeout)
	defer timeout.Stop()
	for {
		now, err := command.ClusterStatus(ctx, c)
		if c.FailOver(err) {
			now, err = command.ClusterStatus(ctx, c)
		}
		if err != nil {
			return none, err
		}
		// The node that answers this request may not know about the handover yet. Keep polling until the node reports a
		// different primary or epoch than it did before the handover.
		if now.Primary != "" && (now.Primary != st.Primary || now.Epoch != st.Epoch) {
			took := time.Since(start).Round(time.Millisecond)
			return handoverResult{
				Primary:  now.Primary,
				Previous: st.Primary,
				Epoch:    now.Epoch,
				Duration: adminapi.Duration(took),
			}, nil
		}
		select {
		case <-time.After(command.FailoverPoll):
		case <-timeout.C:
			return none, command.Failf(command.ExitTimeout, "%s stepped down, but no node became primary within %v",
				st.Primary, command.FailoverTimeout)
		case <-ctx.Done():
			return none, ctx.Err()
		}
	}
}

func newClusterRemoveCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "remove NAME",
		Short: "Remove a broker from the cluster",
		Long: "The broker may be running or down. A running broker stops, after a handover if it is the primary. It can\n" +
			"join again with an empty data directory. The three nodes that hold a log replica cannot be removed.",
		Args: cobra.ExactArgs(1),
	}
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		req := adminapi.RemoveRequest{Node: args[0]}
		if err := command.Call(cmd.Context(), c, adminapi.RemoveBroker, req, nil); err != nil {
			return err
		}
		command.PrintEscaped(std.Err, "removed %s from the cluster\n", args[0])
		return nil
	})
	return cmd
}

func newClusterReplaceCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "replace NAME",
		Short: "Let an empty node replace a log member although writes may be lost",
		Long: "An empty node replaces a log member by itself if the other two log members are running with their data,\n" +
			"and another broker is the primary or the node is a witness. Otherwise it waits for this command.\n" +
			"Without --yes, the command only says what could be lost.",
		Args: cobra.ExactArgs(1),
	}
	yes := command.AddAcceptFlag(cmd)
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		if err := c.ChooseAndName(cmd.Context(), command.Needs{}); err != nil {
			return err
		}
		req := adminapi.ReplaceRequest{Node: args[0]}
		if *yes {
			req.Confirm = req.Node
		}
		if err := command.Call(cmd.Context(), c, adminapi.ReplaceLogMember, req, nil); err != nil {
			return err
		}
		command.PrintEscaped(std.Err, "%s will join; "+
			"service resumes once every other lost log member has returned or is replaced and confirmed\n", args[0])
		return nil
	})
	return cmd
}

func newClusterVerifyCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "verify",
		Short: "Check that all brokers store identical data",
		Long: "Each broker hashes its data at the same log position, without interrupting service. Exits with 1 if\n" +
			"the hashes differ or one is missing.",
		Args: cobra.NoArgs,
	}
	out := command.AddOutput(cmd, std.Out, "table")
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		v := adminapi.ClusterVerify{Nodes: []adminapi.ClusterDigest{}}
		if err := command.Call(cmd.Context(), c, adminapi.VerifyCluster, nil, &v); err != nil {
			return err
		}
		t := command.Table{Header: []string{"NODE", "SEQUENCE", "SHA256", "ERROR"}}
		var names, without []string
		for _, n := range v.Nodes {
			names = append(names, n.Node)
			t.Add(n.Node, decimal(n.Sequence), command.Dash(n.SHA256), command.Dash(n.Error))
			if n.Error != "" {
				without = append(without, n.Node)
			}
		}
		if err := out.Show(v, t, names...); err != nil {
			return err
		}
		switch {
		case len(without) > 0:
			return command.Failf(command.ExitError,
				"could not get a data hash from these nodes: %s", strings.Join(without, ", "))
		case !v.Equal:
			return command.Failf(command.ExitError, "the nodes differ at sequence %d of the log", v.Sequence)
		}
		return nil
	})
	return cmd
}

func newClusterReseedCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "reseed NAME",
		Short: "Rebuild a lost replication log from one node's data",
		Long: "Use this when the log is gone or has lost acknowledged writes. The node at --admin starts a new log\n" +
			"generation from its own state, which replaces the state of the other nodes. Data that only they had\n" +
			"is lost: run 'broker cluster status' on each node and choose the one with the highest APPLIED.\n" +
			"NAME must be the name of that node. Without --yes, the command only says what could be lost.\n" +
			"On a database, the command returns once the database holds the new data.",
		Example: "  broker cluster reseed a --yes\n  broker cluster reseed a --without b --yes",
		Args:    cobra.ExactArgs(1),
	}
	yes := command.AddAcceptFlag(cmd)
	without := cmd.Flags().StringSlice("without", nil,
		"proceed although this `BROKER` is unreachable, and give up its data (repeatable)")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		if !*yes {
			return command.Failf(command.ExitUsage,
				"this would replace the data of all other nodes, and any in a database, with that of %s, "+
					"and lose what only they have; pass --yes to confirm", args[0])
		}
		if err := c.ChooseAndName(cmd.Context(), command.Needs{}); err != nil {
			return err
		}
		req := adminapi.ReseedRequest{Confirm: args[0]}
		if len(*without) > 0 {
			brokers := slices.Compact(slices.Sorted(slices.Values(*without)))
			req.Confirm += " without " + strings.Join(brokers, " without ")
		}
		if err := command.Call(cmd.Context(), c, adminapi.ReseedCluster, req, nil); err != nil {
			return err
		}
		command.PrintEscaped(std.Err, "reseeded the log from the data of %s\n", args[0])
		return nil
	})
	return cmd
}

func decimal(n uint64) string { return strconv.FormatUint(n, 10) }

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// secretLines returns one line of status output for each cluster secret. The line has two lists: the nodes that
// authenticate themselves with the secret, and the nodes that accept the secret from peers. The lists can differ while
// a secret is being rotated.
func secretLines(nodes []status.Node) (lines []string) {
	using := map[string][]string{}
	accepting := map[string][]string{}
	for _, n := range nodes {
		for i, fingerprint := range n.Secrets {
			accepting[fingerprint] = append(accepting[fingerprint], n.Node)
			if i == 0 {
				using[fingerprint] = append(using[fingerprint], n.Node)
			}
		}
	}
	for _, fingerprint := range slices.Sorted(maps.Keys(accepting)) {
		if len(using[fingerprint]) == len(nodes) {
			lines = append(lines, "secret "+fingerprint+": used by all nodes")
			continue
		}
		lines = append(lines, fmt.Sprintf("secret %s: used by %s; accepted by %s", fingerprint,
			cmp.Or(strings.Join(using[fingerprint], ", "), "no node"), strings.Join(accepting[fingerprint], ", ")))
	}
	return lines
}

// clientsText formats the number of client connections on each listener. It omits listeners without clients.
func clientsText(clients map[string]int) string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(clients)) {
		if clients[name] > 0 {
			parts = append(parts, fmt.Sprintf("%s=%d", name, clients[name]))
		}
	}
	return strings.Join(parts, ",")
}
