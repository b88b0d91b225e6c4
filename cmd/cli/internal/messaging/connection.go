package messaging

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// NewConnectionCommand returns the command "broker connection".
func NewConnectionCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use: "connection", Short: "List, trace and disconnect clients",
		Args: command.OnlyCommands, RunE: command.Action(command.NeedSubcommand),
	}
	c := command.AddClient(cmd)
	cmd.AddCommand(
		newConnectionListCommand(std, c),
		newConnectionShowCommand(std, c),
		newConnectionTraceCommand(std, c),
		newConnectionCloseCommand(std, c),
	)
	return cmd
}

// addClientFilter adds the flags that select sessions or client connections, such as --user. If connections is true, it
// also adds the flags that apply only to connections, such as --remote. It returns an empty set of URL query parameters
// for the admin API. When the command line is parsed, each of these flags adds its value to that set.
func addClientFilter(cmd *cobra.Command, connections bool) url.Values {
	query := url.Values{}
	add := func(flag, parameter, usage string) { addQueryFlag(cmd, query, flag, parameter, usage) }
	add("user", "user", "select clients that logged in as `USER`")
	add("client-id", "client_id", "select clients with this client `ID`")
	add("protocol", "protocol", "select clients of one `PROTOCOL`, such as mqtt")
	if connections {
		add("remote", "remote", "select clients that connect from `ADDRESS`, with or without a port")
		add("queue", "queue", "select the consumers of `QUEUE`")
		cmd.PersistentPreRun = func(cmd *cobra.Command, _ []string) {
			command.Warn(cmd.ErrOrStderr(), match.QueueHint(query.Get("queue")))
		}
	}
	return query
}

// addQueryFlag adds a flag whose value becomes a query parameter.
func addQueryFlag(cmd *cobra.Command, query url.Values, flag, parameter, usage string) {
	cmd.Flags().Func(flag, usage, func(value string) error {
		query.Add(parameter, value)
		return nil
	})
}

func newConnectionListCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List client connections", Args: cobra.NoArgs}
	out := command.AddOutput(cmd, std.Out, "table")
	query := addClientFilter(cmd, true)
	list := command.AddListFlags(cmd, "user, client ID, address or subscription",
		"id, user, client-id, protocol, tls, or with the highest first: "+
			"received, delivered, refused, errors, bytes-in, bytes-out, received-rate, delivered-rate, unacked or age")
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		return listConnections(cmd.Context(), c, out, command.WithQuery(adminapi.ListConnections, query), list)
	})
	return cmd
}

func newQueueConsumersCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "consumers NAME",
		Short: "List the connections that consume a queue",
		Args:  cobra.ExactArgs(1),
	}
	out := command.AddOutput(cmd, std.Out, "table")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		err := listConnections(cmd.Context(), c, out, command.At(adminapi.ListConsumers, args[0]),
			new(command.ListFlags))
		if err != nil || out.Format != "table" {
			return err
		}
		return showPollers(cmd, c, out, args[0])
	})
	return cmd
}

func listConnections(ctx context.Context, c *command.Client, out *command.Output,
	op adminapi.Operation[adminapi.None, adminapi.ConnectionList], list *command.ListFlags,
) error {
	var missing []int
	all, err := command.FetchList(ctx, c, op, list, func(p *adminapi.ConnectionList) ([]adminapi.Connection, string) {
		missing = append(missing, p.MissingShards...)
		return p.Connections, p.Next
	}, func(c adminapi.Connection) string { return fmt.Sprint(c.ID) })
	if err != nil {
		return err
	}
	t := command.Table{
		Header: []string{"ID", "PROTOCOL", "USER", "CLIENT-ID", "ADDRESS", "SUBSCRIPTIONS", "UNACKED", "AGE"},
	}
	ofQueue := op.ID == adminapi.ListConsumers.ID
	if ofQueue {
		t.Header = append(t.Header, "PREFETCH", "LAST-ACK")
	} else {
		t.Header = append(t.Header, "VERSION", "TLS", "RECEIVED", "RECEIVED/S", "DELIVERED", "DELIVERED/S")
	}
	withErrors := ofQueue && slices.ContainsFunc(all, func(c adminapi.Connection) bool { return lastError(&c) != "" })
	if withErrors {
		t.Header = append(t.Header, "LAST-ERROR")
	}
	ids := make([]string, len(all))
	for i, conn := range all {
		ids[i] = fmt.Sprint(conn.ID)
		t.Add(ids[i], conn.Protocol, command.Dash(conn.User), command.Dash(conn.ClientID), conn.Remote,
			strconv.Itoa(conn.Subscriptions), unackedText(&conn, conn.Unacked), command.Age(conn.ConnectedAt))
		if ofQueue {
			prefetch, acked := limitCells(&conn, conn.Consumers...)
			t.Rows[i] = append(t.Rows[i], prefetch, acked)
			if withErrors {
				t.Rows[i] = append(t.Rows[i], command.Dash(lastError(&conn)))
			}
		} else {
			n := conn.Traffic
			tls := "-"
			if conn.TLS != nil {
				tls = strings.TrimPrefix(conn.TLS.Version, "TLS ")
			}
			t.Rows[i] = append(t.Rows[i], command.Dash(conn.Version), tls,
				command.Count(n.Received), fmt.Sprintf("%.1f", n.ReceivedRate),
				command.Count(n.Delivered), fmt.Sprintf("%.1f", n.DeliveredRate))
		}
	}
	if err := out.Show(all, t, ids...); err != nil || len(missing) == 0 {
		return err
	}
	shards := slices.Compact(slices.Sorted(slices.Values(missing)))
	return command.Failf(command.ExitError, "the list is incomplete: no response from shards %v", shards)
}

// lastError returns the last error of a trigger, which has only one subscription. It returns "" for a client.
func lastError(c *adminapi.Connection) string {
	if len(c.Consumers) == 0 {
		return ""
	}
	return c.Consumers[0].LastError
}

func newConnectionShowCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{Use: "show ID", Short: "Show one connection and its subscriptions", Args: cobra.ExactArgs(1)}
	out := command.AddOutput(cmd, std.Out, "table")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		var conn adminapi.Connection
		if err := command.Call(cmd.Context(), c, command.At(adminapi.GetConnection, args[0]), nil, &conn); err != nil {
			return err
		}
		t := command.Table{}
		t.Add("ID", fmt.Sprint(conn.ID))
		t.Add("protocol", conn.Protocol)
		t.Add("version", command.Dash(conn.Version))
		t.Add("user", command.Dash(conn.User))
		t.Add("client ID", command.Dash(conn.ClientID))
		t.Add("address", conn.Remote)
		if conn.Shard != nil {
			t.Add("shard", strconv.Itoa(*conn.Shard))
		}
		t.Add("connected", conn.ConnectedAt.Format(time.RFC3339))
		if conn.TLS == nil {
			t.Add("TLS", "off")
		} else {
			t.Add("TLS", conn.TLS.Version+", "+conn.TLS.Cipher)
			t.Add("certificate", command.Dash(conn.TLS.Subject))
		}
		n := conn.Traffic
		t.Add("received", fmt.Sprintf("%d (%.1f/s), %d refused", n.Received, n.ReceivedRate, n.Refused))
		t.Add("delivered", fmt.Sprintf("%d (%.1f/s), %d acknowledged, %d rejected",
			n.Delivered, n.DeliveredRate, n.Acknowledged, n.Rejected))
		t.Add("bytes in",
			fmt.Sprintf("%s (%s/s)", command.BytesText(n.BytesIn), command.BytesText(int64(n.BytesInRate))))
		t.Add("bytes out",
			fmt.Sprintf("%s (%s/s)", command.BytesText(n.BytesOut), command.BytesText(int64(n.BytesOutRate))))
		t.Add("errors", command.Count(n.Errors))
		for _, s := range joinTopics(conn.Consumers) {
			kind := "queue"
			name := s.Queue
			if s.Topic != "" {
				kind = "topic"
				name = s.Topic
			}
			if conn.Polls {
				t.Add(kind, name+" (polling)")
				continue
			}
			prefetch, acked := limitCells(&conn, s)
			t.Add(kind, fmt.Sprintf("%s (%d unacknowledged), prefetch %s, last acknowledgement %s",
				name, s.Unacked, prefetch, acked))
		}
		return out.Show(conn, t, args[0])
	})
	return cmd
}

// joinTopics combines the adjacent topic subscriptions that share a queue, as in an MQTT session, because only their total
// of unacknowledged messages is known.
func joinTopics(consumers []adminapi.Consumer) (joined []adminapi.Consumer) {
	for i, s := range consumers {
		if i == 0 || s.Topic == "" || s.Queue == "" || s.Queue != consumers[i-1].Queue {
			joined = append(joined, s)
			continue
		}
		last := &joined[len(joined)-1]
		last.Topic += ", " + s.Topic
		last.Unacked += s.Unacked
	}
	return joined
}

func newConnectionCloseCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use: "close [ID...]", Short: "Disconnect clients by connection ID or by filter",
		Long: "Unacknowledged STOMP, MQTT, OpenWire and AMQP messages return to their queues. " +
			"The clients may connect again.",
		Example: "  broker connection close --user ann",
	}
	query := addClientFilter(cmd, true)
	cmd.RunE = command.Action(func(cmd *cobra.Command, ids []string) error {
		if (len(ids) == 0) == (len(query) == 0) {
			return command.Failf(command.ExitUsage, "pass either connection IDs or a filter, such as --user NAME")
		}
		result := adminapi.ClosedConnections{Closed: len(ids)}
		for _, id := range ids {
			if err := command.Call(cmd.Context(), c, command.At(adminapi.CloseConnection, id), nil, nil); err != nil {
				return err
			}
		}
		if len(query) > 0 {
			op := command.WithQuery(adminapi.CloseConnections, query)
			if err := command.Call(cmd.Context(), c, op, nil, &result); err != nil {
				return err
			}
		}
		command.PrintEscaped(std.Out, "Connections closed: %d\n", result.Closed)
		return nil
	})
	return cmd
}

// NewSessionCommand returns the command "broker session".
func NewSessionCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use: "session", Short: "List and delete persistent sessions and durable subscriptions",
		Args: command.OnlyCommands, RunE: command.Action(command.NeedSubcommand),
	}
	c := command.AddClient(cmd)
	remove := func(cmd *cobra.Command, id string) error {
		return command.Call(cmd.Context(), c, command.At(adminapi.DeleteSession, id), nil, nil)
	}
	cmd.AddCommand(newSessionListCommand(std, c),
		command.NewDestructiveCommand(std, "rm ID...",
			"Delete sessions and their messages, and disconnect their clients",
			"delete", announceBacklog(std, c), remove))
	return cmd
}

func newSessionListCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List persistent sessions and durable subscriptions", Args: cobra.NoArgs}
	out := command.AddOutput(cmd, std.Out, "table")
	query := addClientFilter(cmd, false)
	list := command.AddListFlags(cmd, "ID, user or client ID", "id, or with the highest first: messages or unacked")
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		all, err := command.FetchList(cmd.Context(), c, command.WithQuery(adminapi.ListSessions, query), list,
			func(p *adminapi.SessionList) ([]adminapi.Session, string) { return p.Sessions, p.Next },
			func(s adminapi.Session) string { return s.ID })
		if err != nil {
			return err
		}
		t := command.Table{
			Header: []string{"ID", "PROTOCOL", "USER", "STATE", "MESSAGES", "UNACKED", "EXPIRES", "TOPICS"},
		}
		ids := make([]string, len(all))
		for i, s := range all {
			state := "offline"
			expires := "-"
			if s.Connected {
				state = "connected"
			} else if !s.ExpiresAt.IsZero() {
				expires = s.ExpiresAt.Format(time.RFC3339)
			}
			ids[i] = s.ID
			t.Add(s.ID, s.Protocol, command.Dash(s.User), state, command.Count(s.Messages),
				command.Count(s.Unacked), expires, command.Dash(describeSessionTopics(s)))
		}
		return out.Show(all, t, ids...)
	})
	return cmd
}

// describeSessionTopics lists a session's topic filters, and marks those that collect no messages.
func describeSessionTopics(s adminapi.Session) string {
	var words []string
	for _, filter := range s.Topics {
		words = append(words, filter)
		if !s.Connected && slices.Contains(s.QoS0Topics, filter) {
			words = append(words, "(QoS 0, inactive)")
		}
	}
	if more := s.Subscriptions - len(s.Topics); more > 0 {
		words = append(words, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(words, " ")
}
