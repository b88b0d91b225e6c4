package messaging

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/explain"
	"github.com/leasemq/broker/internal/printable"
)

func newQueueExplainCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use: "explain NAME", Short: "Say why a queue's messages are not moving, and what to do",
		Long: "Also shows the recent rates and the largest producers.\n" +
			"The command receives no messages and changes nothing. -o name prints only the code of each finding.",
		Args: cobra.ExactArgs(1),
	}
	out := command.AddOutput(cmd, std.Out, "table")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		var x adminapi.Explanation
		if err := command.Call(cmd.Context(), c, command.At(adminapi.ExplainQueue, args[0]), nil, &x); err != nil {
			return err
		}
		var codes, paragraphs []string
		for _, f := range x.Findings {
			text := printable.Escape(strings.TrimSpace(f.Text+" "+f.Advice), "") + "\n"
			if f.Command != "" {
				text += "    " + printable.Escape(f.Command, "") + "\n"
			}
			codes = append(codes, f.Code)
			paragraphs = append(paragraphs, text)
		}
		if !x.ExpiresAt.IsZero() {
			expiry := x.ExpiresAt.Format(time.RFC3339)
			text := "A message at the front of the queue expires at " + expiry + ".\n"
			if x.ExpiresAt.Before(time.Now()) {
				text = "A message at the front of the queue expired at " + expiry + ".\n"
			}
			paragraphs = append(paragraphs, text)
		}
		if x.Traffic.Published+x.Traffic.Acknowledged > 0 {
			paragraphs = append(paragraphs, ratesParagraph(&x))
		}
		if out.Format == "table" {
			return out.Exact(strings.Join(paragraphs, "\n"))
		}
		return out.Show(x, command.Table{}, codes...)
	})
	return cmd
}

// ratesParagraph gives a queue's recent rates and its largest producers.
func ratesParagraph(x *adminapi.Explanation) string {
	t := x.Traffic
	lines := []string{fmt.Sprintf("In the last %.0fs: %s published, %s acknowledged.",
		t.Seconds, explain.Rate(t.Published), explain.Rate(t.Acknowledged))}
	if len(x.Producers) > 0 {
		lines[0] += " Largest producers:"
	}
	for _, p := range x.Producers {
		producer := printable.Escape(explain.ProducerName(p), "")
		share := 100 * p.Rate / t.Published
		lines = append(lines, fmt.Sprintf("%10s %4.0f%%  %s", explain.Rate(p.Rate), share, producer))
	}
	return strings.Join(lines, "\n") + "\n"
}

// newQueuePauseCommand returns the command for the verb "pause" or "resume".
func newQueuePauseCommand(std command.Streams, c *command.Client,
	op adminapi.Operation[adminapi.None, adminapi.Queue], verb, short string,
) *cobra.Command {
	cmd := &cobra.Command{Use: verb + " NAME...", Short: short, Args: cobra.MinimumNArgs(1)}
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		for _, name := range args {
			if err := command.Call(cmd.Context(), c, command.At(op, name), nil, nil); err != nil {
				return err
			}
			command.PrintEscaped(std.Out, "Delivery from %s is %sd.\n", name, verb)
		}
		return nil
	})
	return cmd
}

// addDeliveryColumn adds a last column to a list of queues if any has messages that are held back. The table has one row
// per queue.
func addDeliveryColumn(t *command.Table, queues []adminapi.Queue) {
	if !slices.ContainsFunc(queues, func(q adminapi.Queue) bool { return deliveryText(q) != "" }) {
		return
	}
	t.Header = append(t.Header, "DELIVERY")
	for i, q := range queues {
		t.Rows[i] = append(t.Rows[i], command.Dash(deliveryText(q)))
	}
}

// deliveryText says what holds back a queue's messages, or returns "".
func deliveryText(q adminapi.Queue) string {
	var reasons []string
	if !q.PausedAt.IsZero() {
		reasons = append(reasons, "paused for "+command.Age(q.PausedAt))
	}
	if n := q.Stats.Blocked; n > 0 {
		reasons = append(reasons, command.Count(n)+" waiting for their group")
	}
	if n := q.Stats.Backoff; n > 0 {
		reasons = append(reasons, command.Count(n)+" in flight waiting for a retry")
	}
	return strings.Join(reasons, ", ")
}

// deliveryNote names a peeked message's group, and says what the message waits for and when it expires. It returns ""
// if there is nothing to add to its state.
func deliveryNote(m adminapi.Message) string {
	var parts []string
	if m.Group != "" {
		parts = append(parts, "group "+m.Group)
	}
	switch state := inspect.State(m.State); {
	case m.BlockedBy != "":
		parts = append(parts, "behind "+m.BlockedBy)
	case state == inspect.InFlight && !m.ReceivedAt.IsZero():
		parts = append(parts, "held by "+m.Receiver.String()+" for "+command.Age(m.ReceivedAt))
	case state == inspect.InFlight:
		parts = append(parts, "held by "+m.Receiver.String())
	case m.Receiver != nil:
		parts = append(parts, "waiting for "+m.Receiver.String())
	case !m.VisibleAt.IsZero():
		parts = append(parts, "due at "+m.VisibleAt.Format(time.RFC3339))
	}
	if !m.ExpiresAt.IsZero() {
		parts = append(parts, "expires at "+m.ExpiresAt.Format(time.RFC3339))
	}
	return strings.Join(parts, ", ")
}

// limitCells returns the prefetch limit and the last acknowledgement of each of a connection's subscriptions.
func limitCells(conn *adminapi.Connection, consumers ...adminapi.Consumer) (prefetch, acked string) {
	// Automatic acknowledgements have no time, and a polling client may acknowledge over another connection.
	noTime := "-"
	if !conn.Polls && conn.Traffic.Delivered > 0 && conn.Traffic.Acknowledged == 0 {
		noTime = "never"
	}
	var limits, ages []string
	for _, s := range consumers {
		limit := "-"
		if s.Prefetch > 0 {
			limit = strconv.Itoa(s.Prefetch)
		}
		if s.AtLimit {
			limit += " (at limit)"
		} else if s.Stalled {
			limit += " (not reading)"
		}
		limits = append(limits, limit)
		ages = append(ages, ago(s.AckedAt, noTime))
	}
	return strings.Join(limits, ", "), strings.Join(ages, ", ")
}

// unackedText formats a number of the connection's unacknowledged messages.
func unackedText(conn *adminapi.Connection, n int) string {
	if conn.Polls {
		return "-"
	}
	return strconv.Itoa(n)
}

// ago formats the time since t, or returns the given text if t is zero.
func ago(t time.Time, zero string) string {
	if t.IsZero() {
		return zero
	}
	return command.Age(t) + " ago"
}

// showPollers prints the polling clients that hold a queue's messages, and the latest poll.
func showPollers(cmd *cobra.Command, c *command.Client, out *command.Output, queue string) error {
	var x adminapi.Explanation
	if err := command.Call(cmd.Context(), c, command.At(adminapi.ExplainQueue, queue), nil, &x); err != nil {
		return err
	}
	t := command.Table{Header: []string{"\nPOLLING CLIENT WITH MESSAGES", "IN-FLIGHT", "HOLDING-FOR"}}
	var latest adminapi.Poller
	for _, p := range x.Pollers {
		if p.InFlight > 0 {
			t.Add(p.Receiver.String(), strconv.Itoa(p.InFlight), command.Age(p.HoldingSince))
		}
		if !p.PolledAt.IsZero() {
			latest = p
		}
	}
	if x.MorePollers {
		t.Add("clients not listed", "-", "-")
	}
	if len(t.Rows) > 0 {
		if err := t.Write(out.Writer); err != nil {
			return err
		}
	}
	if !latest.PolledAt.IsZero() {
		command.PrintEscaped(out.Writer,
			"\nThe latest poll was %s ago, by %s.\n", command.Age(latest.PolledAt), latest.Receiver.String())
	}
	return nil
}
