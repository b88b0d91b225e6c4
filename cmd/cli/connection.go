package cli

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func newConnectionCommand(std streams) *cobra.Command {
	cmd := &cobra.Command{
		Use: "connection", Short: "List, trace and disconnect clients",
		Args: onlyCommands, RunE: action(needSubcommand),
	}
	c := addClient(cmd)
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
			warn(cmd.ErrOrStderr(), match.QueueHint(query.Get("queue")))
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

func newConnectionListCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List client connections", Args: cobra.NoArgs}
	out := addOutput(cmd, std.out, "table")
	query := addClientFilter(cmd, true)
	list := addListFlags(cmd, "user, client ID, address or subscription",
		"id, user, client-id, protocol, tls, or with the highest first: "+
			"received, delivered, refused, errors, bytes-in, bytes-out, received-rate, delivered-rate, unacked or age")
	cmd.RunE = action(func(cmd *cobra.Command, _ []string) error {
		return listConnections(cmd.Context(), c, out, withQuery(adminapi.ListConnections, query), list)
	})
	return cmd
}

func newQueueConsumersCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "consumers NAME",
		Short: "List the connections that consume a queue",
		Args:  cobra.ExactArgs(1),
	}
	out := addOutput(cmd, std.out, "table")
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error {
		err := listConnections(cmd.Context(), c, out, at(adminapi.ListConsumers, args[0]), new(listFlags))
		if err != nil || out.format != "table" {
			return err
		}
		return showPollers(cmd, c, out, args[0])
	})
	return cmd
}

func listConnections(ctx context.Context, c *client, out *output,
	op adminapi.Operation[adminapi.None, adminapi.ConnectionList], list *listFlags,
) error {
	var missing []int
	all, err := fetchList(ctx, c, op, list, func(p *adminapi.ConnectionList) ([]adminapi.Connection, string) {
		missing = append(missing, p.MissingShards...)
		return p.Connections, p.Next
	}, func(c adminapi.Connection) string { return fmt.Sprint(c.ID) })
	if err != nil {
		return err
	}
	t := table{header: []string{"ID", "PROTOCOL", "USER", "CLIENT-ID", "ADDRESS", "SUBSCRIPTIONS", "UNACKED", "AGE"}}
	ofQueue := op.ID == adminapi.ListConsumers.ID
	if ofQueue {
		t.header = append(t.header, "PREFETCH", "LAST-ACK")
	} else {
		t.header = append(t.header, "VERSION", "TLS", "RECEIVED", "RECEIVED/S", "DELIVERED", "DELIVERED/S")
	}
	withErrors := ofQueue && slices.ContainsFunc(all, func(c adminapi.Connection) bool { return lastError(&c) != "" })
	if withErrors {
		t.header = append(t.header, "LAST-ERROR")
	}
	ids := make([]string, len(all))
	for i, conn := range all {
		ids[i] = fmt.Sprint(conn.ID)
		t.add(ids[i], conn.Protocol, dash(conn.User), dash(conn.ClientID), conn.Remote,
			strconv.Itoa(conn.Subscriptions), unackedText(&conn, conn.Unacked), age(conn.ConnectedAt))
		if ofQueue {
			prefetch, acked := limitCells(&conn, conn.Consumers...)
			t.rows[i] = append(t.rows[i], prefetch, acked)
			if withErrors {
				t.rows[i] = append(t.rows[i], dash(lastError(&conn)))
			}
		} else {
			n := conn.Traffic
			tls := "-"
			if conn.TLS != nil {
				tls = strings.TrimPrefix(conn.TLS.Version, "TLS ")
			}
			t.rows[i] = append(t.rows[i], dash(conn.Version), tls,
				count(n.Received), fmt.Sprintf("%.1f", n.ReceivedRate),
				count(n.Delivered), fmt.Sprintf("%.1f", n.DeliveredRate))
		}
	}
	if err := out.show(all, t, ids...); err != nil || len(missing) == 0 {
		return err
	}
	shards := slices.Compact(slices.Sorted(slices.Values(missing)))
	return failf(exitError, "the list is incomplete: no response from shards %v", shards)
}

// lastError returns the last error of a trigger, which has only one subscription. It returns "" for a client.
func lastError(c *adminapi.Connection) string {
	if len(c.Consumers) == 0 {
		return ""
	}
	return c.Consumers[0].LastError
}

func newConnectionShowCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "show ID", Short: "Show one connection and its subscriptions", Args: cobra.ExactArgs(1)}
	out := addOutput(cmd, std.out, "table")
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error {
		var conn adminapi.Connection
		if err := call(cmd.Context(), c, at(adminapi.GetConnection, args[0]), nil, &conn); err != nil {
			return err
		}
		t := table{}
		t.add("ID", fmt.Sprint(conn.ID))
		t.add("protocol", conn.Protocol)
		t.add("version", dash(conn.Version))
		t.add("user", dash(conn.User))
		t.add("client ID", dash(conn.ClientID))
		t.add("address", conn.Remote)
		if conn.Shard != nil {
			t.add("shard", strconv.Itoa(*conn.Shard))
		}
		t.add("connected", conn.ConnectedAt.Format(time.RFC3339))
		if conn.TLS == nil {
			t.add("TLS", "off")
		} else {
			t.add("TLS", conn.TLS.Version+", "+conn.TLS.Cipher)
			t.add("certificate", dash(conn.TLS.Subject))
		}
		n := conn.Traffic
		t.add("received", fmt.Sprintf("%d (%.1f/s), %d refused", n.Received, n.ReceivedRate, n.Refused))
		t.add("delivered", fmt.Sprintf("%d (%.1f/s), %d acknowledged, %d rejected",
			n.Delivered, n.DeliveredRate, n.Acknowledged, n.Rejected))
		t.add("bytes in", fmt.Sprintf("%s (%s/s)", bytesText(n.BytesIn), bytesText(int64(n.BytesInRate))))
		t.add("bytes out", fmt.Sprintf("%s (%s/s)", bytesText(n.BytesOut), bytesText(int64(n.BytesOutRate))))
		t.add("errors", count(n.Errors))
		for _, s := range joinTopics(conn.Consumers) {
			kind := "queue"
			name := s.Queue
			if s.Topic != "" {
				kind = "topic"
				name = s.Topic
			}
			if conn.Polls {
				t.add(kind, name+" (polling)")
				continue
			}
			prefetch, acked := limitCells(&conn, s)
			t.add(kind, fmt.Sprintf("%s (%d unacknowledged), prefetch %s, last acknowledgement %s",
				name, s.Unacked, prefetch, acked))
		}
		return out.show(conn, t, args[0])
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

func newConnectionCloseCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{
		Use: "close [ID...]", Short: "Disconnect clients by connection ID or by filter",
		Long: "Unacknowledged STOMP, MQTT, OpenWire and AMQP messages return to their queues. " +
			"The clients may connect again.",
		Example: "  broker connection close --user ann",
	}
	query := addClientFilter(cmd, true)
	cmd.RunE = action(func(cmd *cobra.Command, ids []string) error {
		if (len(ids) == 0) == (len(query) == 0) {
			return failf(exitUsage, "pass either connection IDs or a filter, such as --user NAME")
		}
		result := adminapi.ClosedConnections{Closed: len(ids)}
		for _, id := range ids {
			if err := call(cmd.Context(), c, at(adminapi.CloseConnection, id), nil, nil); err != nil {
				return err
			}
		}
		if len(query) > 0 {
			if err := call(cmd.Context(), c, withQuery(adminapi.CloseConnections, query), nil, &result); err != nil {
				return err
			}
		}
		printEscaped(std.out, "Connections closed: %d\n", result.Closed)
		return nil
	})
	return cmd
}

func newSessionCommand(std streams) *cobra.Command {
	cmd := &cobra.Command{
		Use: "session", Short: "List and delete persistent sessions and durable subscriptions",
		Args: onlyCommands, RunE: action(needSubcommand),
	}
	c := addClient(cmd)
	remove := func(cmd *cobra.Command, id string) error {
		return call(cmd.Context(), c, at(adminapi.DeleteSession, id), nil, nil)
	}
	cmd.AddCommand(newSessionListCommand(std, c),
		newDestructiveCommand(std, "rm ID...",
			"Delete sessions and their messages, and disconnect their clients",
			"delete", announceBacklog(std, c), remove))
	return cmd
}

func newSessionListCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List persistent sessions and durable subscriptions", Args: cobra.NoArgs}
	out := addOutput(cmd, std.out, "table")
	query := addClientFilter(cmd, false)
	list := addListFlags(cmd, "ID, user or client ID", "id, or with the highest first: messages or unacked")
	cmd.RunE = action(func(cmd *cobra.Command, _ []string) error {
		all, err := fetchList(cmd.Context(), c, withQuery(adminapi.ListSessions, query), list,
			func(p *adminapi.SessionList) ([]adminapi.Session, string) { return p.Sessions, p.Next },
			func(s adminapi.Session) string { return s.ID })
		if err != nil {
			return err
		}
		t := table{header: []string{"ID", "PROTOCOL", "USER", "STATE", "MESSAGES", "UNACKED", "EXPIRES", "TOPICS"}}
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
			t.add(s.ID, s.Protocol, dash(s.User), state, count(s.Messages),
				count(s.Unacked), expires, dash(describeSessionTopics(s)))
		}
		return out.show(all, t, ids...)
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
