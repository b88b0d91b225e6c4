package messaging

import (
	"bufio"
	"context"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/internal/wait"
)

// tracer holds the state of a running "broker connection trace" or "broker queue trace" command.
type tracer struct {
	client *command.Client
	out    *command.Output
	err    io.Writer
	query  url.Values
	lostAt time.Time // when the latest response was interrupted; zero until then
	events int       // received so far
	hidden int       // those that the filter has not selected
	filter traceFilter
}

// maxFollowedMessages limits the message IDs that a traceFilter remembers.
const maxFollowedMessages = 10_000

// traceFilter selects the lines that contain a text, and the later lines of their messages. The zero value selects all.
type traceFilter struct {
	text     string
	followed map[string]bool // message IDs
}

func (f *traceFilter) selects(line, messageID string) bool {
	if f.text == "" || f.followed[messageID] {
		return true
	}
	if !strings.Contains(strings.ToLower(line), strings.ToLower(f.text)) {
		return false
	}
	if f.followed == nil || len(f.followed) >= maxFollowedMessages {
		f.followed = make(map[string]bool)
	}
	if messageID != "" {
		f.followed[messageID] = true
	}
	return true
}

func newConnectionTraceCommand(std command.Streams, c *command.Client) *cobra.Command {
	t := &tracer{client: c, err: std.Err, query: url.Values{}}
	cmd := &cobra.Command{
		Use:   "trace [ID]",
		Short: "Follow what one client, user or connection does",
		Long: "Prints logins, subscriptions, publishes, deliveries, acknowledgements, refusals and disconnects on all shards,\n" +
			"without credentials or message bodies. With --user or --client-id, the trace continues across reconnects and\n" +
			"failovers. If the output is too slow, the command skips events and reports how many. " +
			"Requires the operator role.",
		Example: "  broker connection trace --client-id lamp-7\n" +
			"  broker connection trace --user ann --duration 10m -o json",
		Args: cobra.MaximumNArgs(1),
	}
	t.out = command.AddOutput(cmd, std.Out, "table")
	addQueryFlag(cmd, t.query, "user", "user", "follow the clients that log in as `USER`")
	addQueryFlag(cmd, t.query, "client-id", "client_id", "follow the clients with this client `ID`")
	duration := command.NewDuration(cmd, "duration", adminapi.DefaultTraceDuration, "how long to trace, at most 1h")
	cmd.RunE = command.Action(func(cmd *cobra.Command, ids []string) error {
		switch {
		case (len(ids) == 0) == (len(t.query) == 0):
			return command.Failf(command.ExitUsage, "pass either a connection ID, or --user or --client-id")
		case len(ids) > 0:
			t.query.Set("connection", ids[0])
		}
		return t.run(cmd.Context(), *duration)
	})
	return cmd
}

func newQueueTraceCommand(std command.Streams, c *command.Client) *cobra.Command {
	t := &tracer{client: c, err: std.Err, query: url.Values{}}
	cmd := &cobra.Command{
		Use:   "trace NAME",
		Short: "Follow the messages that pass through a queue",
		Long: "Prints each message's ID as it is enqueued, delivered, acknowledged, returned, dead-lettered, moved or\n" +
			"discarded, with the client and protocol. The trace consumes nothing, and shows no bodies or headers.\n" +
			"It also shows the messages of topics that the queue's selector or filter policy rejects,\n" +
			"and the faults that a test injects.\n" +
			"It covers all shards, and continues after a failover. Requires the operator role.\n\n" +
			"A settlement shows a sequence number instead of the ID if the trace has not seen the delivery recently.\n" +
			"Purges, and drops from queues that are only in memory, appear as counts. If the output is too slow,\n" +
			"the command skips events and reports how many.",
		Example: "  broker queue trace orders\n" +
			"  broker queue trace orders --filter lamp-7 --duration 10m -o json",
		Args: cobra.ExactArgs(1),
	}
	t.out = command.AddOutput(cmd, std.Out, "table")
	cmd.Flags().StringVar(&t.filter.text, "filter", "",
		"show only the lines that contain `TEXT`, in any case, and the later events of their messages")
	duration := command.NewDuration(cmd, "duration", adminapi.DefaultTraceDuration, "how long to trace, at most 1h")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		t.query.Set("queue", args[0])
		if err := t.run(cmd.Context(), *duration); err != nil {
			return err
		}
		if t.events == 0 {
			t.explainEmpty(cmd.Context(), args[0])
		} else if t.hidden == t.events {
			command.PrintEscaped(t.err, "none of the %d events matched the filter\n", t.events)
		}
		return nil
	})
	return cmd
}

// explainEmpty says where the messages may have gone that a trace of the queue has not seen.
func (t *tracer) explainEmpty(ctx context.Context, queue string) {
	command.PrintEscaped(t.err, "no message was seen; if you expected one from a topic, "+
		"\"broker topic watch '#'\" shows where each message goes (for SNS, watch 'sns/#')\n")

	// The user may have ended the trace with an interrupt, and should not wait long for a hint.
	const maxQueues, timeout = 5000, 3 * time.Second
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	queues, _ := command.FetchList(ctx, t.client, adminapi.ListQueues,
		&command.ListFlags{Sort: "messages", Count: maxQueues},
		func(p *adminapi.QueueList) ([]adminapi.Queue, string) { return p.Queues, p.Next },
		func(q adminapi.Queue) string { return q.Name })
	var others []string
	for _, q := range queues {
		if q.Name != queue {
			others = append(others, q.Name)
		}
	}
	if similar := configs.Nearest(queue, others); similar != "" {
		command.PrintEscaped(t.err, "the queue %q has a similar name; check which name the sender uses\n", similar)
	}
}

// run prints events for the given time, and reconnects after a failover or restart.
func (t *tracer) run(ctx context.Context, remaining time.Duration) (err error) {
	if remaining <= 0 || remaining > adminapi.MaxTraceDuration {
		return command.Failf(command.ExitUsage, "--duration must be positive and at most 1h")
	}
	for start := time.Now(); remaining > 0; start = time.Now() {
		err = t.read(ctx, remaining)
		if ctx.Err() != nil {
			return nil
		}
		// A node that cannot be reached at the start is a mistake. Later, it may be restarting.
		restarting := command.HasExitCode(err, command.ExitCannotConnect) && !t.lostAt.IsZero()
		lost := t.client.FailOver(err) || command.HasExitCode(err, command.ExitNotPrimary) || restarting
		if !lost {
			return err
		}
		wait.For(ctx.Done(), command.FailoverPoll)
		remaining = (remaining - time.Since(start)).Round(time.Millisecond)
	}
	return err
}

// read prints the lines of one response. It returns nil if the trace is complete.
func (t *tracer) read(parent context.Context, duration time.Duration) error {
	ctx, stop := context.WithCancel(parent)
	defer stop()
	silence := time.AfterFunc(watchSilence, stop)
	defer silence.Stop()
	t.query.Set("duration", duration.String())
	res, err := command.OpenStream(ctx, t.client, command.WithQuery(adminapi.TraceConnections, t.query))
	if errors.Is(err, context.Canceled) {
		return command.Failf(command.ExitCannotConnect, "no response from %s", t.client.Redacted())
	} else if err != nil {
		return err
	}
	defer res.Body.Close()
	if t.lostAt.IsZero() {
		command.PrintEscaped(t.err, "tracing for %v\n", duration)
	} else {
		command.PrintEscaped(t.err, "tracing again; the events of the last %v or more were missed\n",
			time.Since(t.lostAt).Round(time.Millisecond))
	}
	for lines := bufio.NewReader(res.Body); ; {
		var line adminapi.TraceLine
		silence.Reset(watchSilence)
		text, err := lines.ReadBytes('\n')
		silence.Stop() // printing may block for any time
		switch {
		case parent.Err() != nil:
			return parent.Err()
		case err != nil:
			return t.interrupted("the connection was lost")
		case json.Unmarshal(text, &line) != nil:
			return fmt.Errorf("no broker admin API at %s", t.client.Redacted())
		case line.Done:
			return nil
		case line.Error != nil && line.Error.Code == "unauthenticated":
			return command.Failf(command.ExitUnauthorized, "%s", line.Error.Message)
		case line.Error != nil:
			return t.interrupted(line.Error.Message)
		case line.Missed > 0:
			command.PrintEscaped(t.err, "missed %d events because the output is too slow\n", line.Missed)
		case line.Notice != "":
			command.PrintEscaped(t.err, "%s\n", line.Notice)
		case line.Event != nil:
			if err := t.print(line.Event); err != nil {
				return err
			}
		}
	}
}

// interrupted reports the end of a response, and returns the error that makes run connect again.
func (t *tracer) interrupted(reason string) error {
	t.lostAt = time.Now()
	command.PrintEscaped(t.err, "the trace was interrupted: %s; reconnecting\n", reason)
	return command.Failf(command.ExitNotPrimary, "%s", reason)
}

func (t *tracer) print(e *adminapi.TraceEvent) error {
	t.events++
	line := traceLine{e.At.Local().Format("15:04:05.000")}
	if t.query.Has("queue") {
		line.addQueueEvent(e)
	} else {
		line.addClientEvent(e)
	}
	text := strings.Join(line, " ")
	switch {
	case !t.filter.selects(text, e.MessageID):
		t.hidden++
		return nil
	case t.out.Format != "table":
		return t.out.Stream(e, string(e.Kind))
	}
	return t.out.Exact(printable.Escape(text, "") + "\n")
}

// traceLine holds the words of one printed event.
type traceLine []string

func (l *traceLine) addClientEvent(e *adminapi.TraceEvent) {
	*l = append(*l, e.Protocol, e.Remote, string(e.Kind))
	if strings.HasPrefix(string(e.Kind), "login") {
		l.number("connection", e.Connection)
		l.text("user", e.User)
		l.text("client_id", e.ClientID)
	}
	l.text("queue", e.Queue)
	l.text("topic", e.Topic)
	l.text("id", e.MessageID)
	l.number("sequence", e.Sequence)
	l.number("bytes", uint64(e.Bytes))
	l.text("detail", e.Detail)
	l.text("reason", e.Reason)
}

func (l *traceLine) addQueueEvent(e *adminapi.TraceEvent) {
	*l = append(*l, fmt.Sprintf("%-*s", len(activity.DeadLettered), e.Kind))
	l.text("id", e.MessageID)
	if e.MessageID == "" {
		l.number("sequence", e.Sequence)
	}
	l.number("count", uint64(e.Count))
	l.text("reason", e.Reason)
	l.text("from", e.From)
	l.text("to", e.To)
	l.text("topic", e.Topic)
	l.text("protocol", e.Protocol)
	l.text("user", e.User)
	l.text("client_id", e.ClientID)
	l.text("remote", e.Remote)
	l.text("detail", e.Detail)
}

// text adds NAME=VALUE, unless the value is empty.
func (l *traceLine) text(name, value string) {
	if strings.ContainsAny(value, ` "=`) {
		value = strconv.Quote(value)
	}
	if value != "" {
		*l = append(*l, name+"="+value)
	}
}

// number adds NAME=VALUE, unless the value is 0.
func (l *traceLine) number(name string, value uint64) {
	if value != 0 {
		l.text(name, strconv.FormatUint(value, 10))
	}
}
