package messaging

import (
	"bufio"
	"context"
	"encoding/base64"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"net/url"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/internal/wait"
)

// watchSilence is how long "broker topic watch" waits for a line before it considers the connection lost.
const watchSilence = 3 * adminapi.WatchHeartbeat

// topicWatcher holds the state of a running "broker topic watch" command.
type topicWatcher struct {
	client   *command.Client
	out      *command.Output
	err      io.Writer
	filter   string
	retained bool
	count    int           // exit after this many messages; 0 means no limit
	wait     time.Duration // exit after this long without a message; 0 means no limit

	got    int
	idle   *time.Timer // fires when wait has elapsed; nil without --timeout
	lostAt time.Time   // when the latest connection ended; zero until then
}

// watchedMessage is a message in the JSON and YAML output of "broker topic watch".
type watchedMessage struct {
	adminapi.Message
	Retained bool              `json:"retained,omitzero"`
	Routing  *adminapi.Routing `json:"routing,omitempty"`
}

func newTopicWatchCommand(std command.Streams, c *command.Client) *cobra.Command {
	w := &topicWatcher{client: c, err: std.Err}
	cmd := &cobra.Command{
		Use:   "watch FILTER",
		Short: "Watch the messages that are published to topics",
		Long: "Prints each message on one line: its topic, its body and its outcome for each subscription.\n" +
			"-o json and -o yaml print the exact body and the metadata.\n" +
			"Watching takes no message from anyone and never blocks a publisher: if the output is too slow,\n" +
			"the command skips messages and reports how many. After a failover, it reconnects and reports the gap.\n" +
			"Runs until interrupted or until --count or --timeout is reached. With both, exits with 7 if too few\n" +
			"messages arrived. Requires the operator role.",
		Example: "  broker topic watch 'lamps/#' --retained",
		Args:    cobra.ExactArgs(1),
	}
	w.out = command.AddOutput(cmd, std.Out, "table")
	cmd.Flags().IntVar(&w.count, "count", 0, "exit after this many messages")
	cmd.Flags().BoolVar(&w.retained, "retained", false, "first print the retained messages")
	command.AddDuration(cmd, &w.wait, "timeout", "exit when no message has arrived for this long")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		w.filter = args[0]
		if w.count < 0 || w.wait < 0 {
			return command.Failf(command.ExitUsage, "--count and --timeout must not be negative")
		}
		return w.run(cmd.Context())
	})
	return cmd
}

func (w *topicWatcher) run(parent context.Context) error {
	ctx, stop := context.WithCancel(parent)
	defer stop()
	if w.wait > 0 {
		w.idle = time.AfterFunc(w.wait, stop)
		w.idle.Stop() // starts when the watch has begun
		defer w.idle.Stop()
	}
	for giveUp := time.Now().Add(command.FailoverTimeout); ; {
		before := w.lostAt
		err := w.watch(ctx)
		if w.lostAt != before {
			giveUp = w.lostAt.Add(command.FailoverTimeout)
		}
		// A node that cannot be reached at the start is a mistake. Later, it may be restarting.
		restarting := command.HasExitCode(err, command.ExitCannotConnect) && !w.lostAt.IsZero()
		lost := w.client.FailOver(err) || command.HasExitCode(err, command.ExitNotPrimary) || restarting
		switch {
		case parent.Err() != nil:
			return nil
		case ctx.Err() != nil && w.count > w.got:
			return command.Failf(command.ExitTimeout, "received %d of %d messages", w.got, w.count)
		case ctx.Err() != nil:
			return nil
		case !lost || time.Now().After(giveUp):
			return err
		}
		wait.For(ctx.Done(), command.FailoverPoll)
	}
}

// watch prints the messages of one connection. It returns nil when --count is reached.
func (w *topicWatcher) watch(parent context.Context) error {
	ctx, stop := context.WithCancel(parent)
	defer stop()
	silence := time.AfterFunc(watchSilence, stop)
	defer silence.Stop()
	query := url.Values{"filter": {w.filter}, "retained": {strconv.FormatBool(w.retained)}}
	res, err := command.OpenStream(ctx, w.client, command.WithQuery(adminapi.WatchTopics, query))
	if errors.Is(err, context.Canceled) {
		return command.Failf(command.ExitCannotConnect, "no response from %s", w.client.Redacted())
	} else if err != nil {
		return err
	}
	defer res.Body.Close()
	if w.lostAt.IsZero() {
		command.PrintEscaped(w.err, "watching %s\n", w.filter)
		w.restartWait()
	} else {
		command.PrintEscaped(w.err, "watching again; messages published in the last %v or more were missed\n",
			time.Since(w.lostAt).Round(time.Millisecond))
	}
	for lines := bufio.NewReader(res.Body); w.count == 0 || w.got < w.count; {
		var e adminapi.WatchEvent
		silence.Reset(watchSilence)
		line, err := lines.ReadBytes('\n')
		silence.Stop() // printing may block for any time
		if err == nil {
			if err := json.Unmarshal(line, &e); err != nil {
				return fmt.Errorf("no broker admin API at %s: %w", w.client.Redacted(), err)
			}
		}
		switch {
		case parent.Err() != nil:
			return parent.Err()
		case err != nil:
			return w.interrupted("the connection was lost")
		case e.Error != nil && e.Error.Code == "unauthenticated":
			return command.Failf(command.ExitUnauthorized, "%s", e.Error.Message)
		case e.Error != nil && (e.Error.Code == "corrupt" || e.Error.Code == "internal"):
			return errors.New(e.Error.Message)
		case e.Error != nil:
			return w.interrupted(e.Error.Message)
		case e.Warning != "":
			command.Warn(w.err, e.Warning)
		case e.Missed > 0:
			command.PrintEscaped(w.err, "missed %d messages because the output is too slow\n", e.Missed)
		case e.Message != nil:
			if err := w.print(e); err != nil {
				return err
			}
		}
	}
	return nil
}

// interrupted reports the end of a connection, and returns the error that makes run connect again.
func (w *topicWatcher) interrupted(reason string) error {
	w.lostAt = time.Now()
	command.PrintEscaped(w.err, "the watch was interrupted: %s; reconnecting\n", reason)
	return command.Failf(command.ExitNotPrimary, "%s", reason)
}

func (w *topicWatcher) restartWait() {
	if w.idle != nil {
		w.idle.Reset(w.wait)
	}
}

func (w *topicWatcher) print(e adminapi.WatchEvent) error {
	w.got++
	if w.idle != nil {
		w.idle.Stop()
	}
	defer w.restartWait()
	m := e.Message
	if w.out.Format != "table" {
		return w.out.Stream(watchedMessage{*m, e.Retained, e.Routing}, m.Topic)
	}
	label := m.Topic
	body := m.Body
	if e.Retained {
		label += " (retained)"
	}
	if m.BodyBase64 != nil {
		body = "base64:" + base64.StdEncoding.EncodeToString(m.BodyBase64)
	}
	line := label + " " + body
	if e.Routing != nil {
		line += "  [" + describeRouting(e.Routing, m.ID) + "]"
	}
	return w.out.Exact(printable.Escape(line, "") + "\n")
}
