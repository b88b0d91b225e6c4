package messaging

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// peekPage is the maximum number of messages per request.
const peekPage = 100

// addFilter adds the flags that select messages.
func addFilter(cmd *cobra.Command) *adminapi.MessageFilter {
	f := &adminapi.MessageFilter{}
	flags := cmd.Flags()
	flags.StringSliceVar(&f.IDs, "id", nil, "match the message with this `ID` (repeatable)")
	flags.StringVar(&f.Text, "text", "", "match bodies that contain `TEXT`, including its case")
	flags.StringSliceVar(&f.Refs, "ref", nil, "match the one stored message with this `REF` (repeatable)")
	flags.StringVar(&f.LooseText, "loose-text", "", "match bodies that contain `TEXT`, ignoring case, JSON escapes and layout")
	flags.Var(filterTime{&f.AsOf}, "as-of", "match messages that had arrived by this `TIME`, such as 2030-01-31T09:00:00Z")
	flags.StringVar(&f.Selector, "selector", "", "match a JMS `SELECTOR`, such as \"region = 'eu'\"")
	flags.StringSliceVar(&f.States, "state", nil,
		"match this `STATE`: ready, in_flight, delayed, backoff, blocked, paused or expired (repeatable)")
	flags.StringVar(&f.Group, "group", "", "match this message `GROUP`")
	command.AddDuration(cmd, (*time.Duration)(&f.OlderThan), "older-than", "match messages of at least this age")
	command.AddDuration(cmd, (*time.Duration)(&f.NewerThan), "newer-than", "match messages of at most this age")
	flags.Var(filterTime{&f.From}, "from", "match messages sent, or in a history finished, at or after this `TIME`")
	flags.Var(filterTime{&f.Until}, "until", "match messages sent, or in a history finished, before this `TIME`")
	flags.StringVar(&f.Source, "source", "", "match dead letters from this `QUEUE`")
	flags.StringVar(&f.Cause, "cause", "",
		"match dead letters with this `CAUSE`: max_receives, expired, rejected, or part of the consumer's explanation")
	return f
}

// filterTime is the flag for a time in a filter.
type filterTime struct{ *adminapi.Time }

// Set implements pflag.Value.
func (t filterTime) Set(s string) error { return t.UnmarshalText([]byte(s)) }

// String implements pflag.Value. The flag has no default to show.
func (filterTime) String() string { return "" }

// Type implements pflag.Value.
func (filterTime) Type() string { return "time" }

// addOutcome adds the flag that selects the entries of a history by their outcome.
func addOutcome(cmd *cobra.Command, f *adminapi.MessageFilter) {
	cmd.Flags().StringSliceVar(&f.Outcomes, "outcome", nil,
		"in a history, match this `OUTCOME`: acknowledged, dead_lettered, expired or discarded (repeatable)")
}

// addHistory adds the flags that apply a command to a queue's history.
func addHistory(cmd *cobra.Command, history *bool, f *adminapi.MessageFilter) {
	cmd.Flags().BoolVar(history, "history", false, "use the queue's history instead of its messages")
	addOutcome(cmd, f)
}

// search follows the cursor of a search through a queue, and shows its progress on a terminal.
type search struct {
	std      command.Streams
	client   *command.Client
	filter   *adminapi.MessageFilter
	history  bool
	reverse  bool
	after    string // the cursor
	maxCount int    // 0 means no limit
	pageSize int    // 0 if the requests count messages instead of returning them

	found, examined, damaged int
	progressShown            bool
}

// step is the result of one request of a search.
type step struct {
	found, examined, damaged int
	next                     string
}

func addSearch(cmd *cobra.Command, std command.Streams, c *command.Client) *search {
	s := &search{std: std, client: c, filter: addFilter(cmd), pageSize: peekPage}
	cmd.Flags().StringVar(&s.after, "after", "", "continue from the `CURSOR` that an earlier command printed")
	return s
}

// run calls fetch with the query of each step, until the search is complete or has found s.maxCount messages.
func (s *search) run(ctx context.Context, queue string, fetch func(query url.Values) (step, error)) error {
	defer func() {
		s.clearProgress()
		if s.damaged > 0 {
			command.PrintEscaped(s.std.Err, "warning: skipped %d damaged messages, which cannot be read\n", s.damaged)
		}
	}()

	var q adminapi.Queue
	for first := true; s.maxCount == 0 || s.found < s.maxCount; first = false {
		got, err := fetch(s.nextQuery())
		if err != nil {
			if !first && s.pageSize > 0 {
				s.clearProgress()
				command.PrintEscaped(s.std.Err,
					"the result is incomplete after %d messages; to continue, use --after %s\n",
					s.examined, s.after)
			}
			return err
		}

		s.found += got.found
		s.examined += got.examined
		s.damaged += got.damaged
		s.after = got.next
		if s.after == "" {
			break
		}

		if command.IsTerminal(s.std.Err) {
			if first { // without the total, the progress is still useful
				_ = command.Call(ctx, s.client, command.At(adminapi.GetQueue, queue), nil, &q)
			}
			total := q.Stats.Messages
			if s.history && q.History != nil {
				total = q.History.Entries
			}
			fmt.Fprintf(s.std.Err, "\r%d found, %d of %d examined", s.found, s.examined, max(total, int64(s.examined)))
			s.progressShown = true
		}
	}
	return nil
}

// nextQuery returns the query of the search's next step.
func (s *search) nextQuery() url.Values {
	query := s.filter.Query()
	if s.maxCount > 0 {
		query.Set("limit", strconv.Itoa(min(s.pageSize, s.maxCount-s.found)))
	} else if s.pageSize > 0 {
		query.Set("limit", strconv.Itoa(s.pageSize))
	}
	query.Set("after", s.after)
	if s.history {
		query.Set("history", "true")
	}
	if s.reverse {
		query.Set("reverse", "true")
	}
	return query
}

// clearProgress erases the progress line, so that other output can take its place.
func (s *search) clearProgress() {
	if s.progressShown {
		fmt.Fprint(s.std.Err, "\r\x1b[K")
		s.progressShown = false
	}
}

// print runs the search and prints the messages as they arrive. The flag "all" is how to ask for every match.
func (s *search) print(ctx context.Context, queue string, out *command.Output, all string) error {
	columns := messageColumns()
	if s.history {
		columns = historyColumns()
	}
	printed := false
	err := s.run(ctx, queue, func(query url.Values) (step, error) {
		var page adminapi.MessageList
		op := command.WithQuery(command.At(adminapi.PeekMessages, queue), query)
		err := command.Call(ctx, s.client, op, nil, &page)
		s.clearProgress()
		got := step{len(page.Messages), page.Examined, page.Damaged, page.Next}
		if err != nil {
			return got, err
		}

		if out.Format != "table" {
			for _, m := range page.Messages {
				if err := out.Stream(m, m.ID); err != nil {
					return got, err
				}
			}
			return got, nil
		}

		if len(page.Messages) == 0 && !s.filter.IsZero() {
			return got, nil // a filtered search prints the header with its first match
		}
		t := pageTable(columns, page.Messages)
		if printed {
			t.Header = nil
		}
		printed = true
		return got, t.Write(out.Writer)
	})
	if err == nil && s.after != "" {
		command.PrintEscaped(s.std.Err, "more messages are available: use %s or --after %s\n", all, s.after)
	}
	return err
}

// pageTable returns the table for one page of messages.
func pageTable(columns []string, messages []adminapi.Message) command.Table {
	t := command.Table{Header: columns}
	for _, m := range messages {
		t.Add(messageRow(m)...)
	}

	// Pad the cells to the header's widths, so that the columns of all pages line up.
	for _, row := range t.Rows {
		if len(row) > len(t.Header) {
			t.Header = append(t.Header, "DELIVERY")
		}
		for i, title := range columns[:len(row)-1] {
			row[i] = fmt.Sprintf("%-*s", len(title), row[i])
		}
	}
	return t
}

// messageColumns returns the titles for messageRow, padded to the usual width of each column.
func messageColumns() []string {
	return []string{"ID" + strings.Repeat(" ", 34), "STATE    ", "RECEIVES", "AGE       ", "BODY"}
}

// historyColumns is like messageColumns for the entries of a history.
func historyColumns() []string {
	return []string{"ID" + strings.Repeat(" ", 34), "OUTCOME      ", "ATTEMPTS", "FINISHED            ", "BODY", "BY"}
}

func messageRow(m adminapi.Message) []string {
	if f := m.Finished; f != nil {
		body := oneLine(m)
		if f.ContentDropped {
			body = "(not kept)"
		}
		return []string{
			m.ID, f.Outcome, strconv.Itoa(int(f.Attempts)), f.At.Format(time.RFC3339), body, command.Dash(f.By),
		}
	}
	row := []string{m.ID, m.State, strconv.Itoa(int(m.Receives)), command.Age(m.EnqueuedAt), oneLine(m)}
	if note := deliveryNote(m); note != "" {
		row = append(row, note)
	}
	return row
}

func newQueuePeekCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "peek NAME",
		Short: "Show messages without receiving them",
		Long:  "-o json prints one line per message with its metadata, and -o yaml one document per message.",
		Args:  cobra.ExactArgs(1),
	}
	out := command.AddOutput(cmd, std.Out, "table")
	s := addSearch(cmd, std, c)
	cmd.Flags().BoolVar(&s.reverse, "reverse", false, "show the newest message first")
	cmd.Flags().IntVar(&s.maxCount, "count", 10, "maximum number of messages to show")
	all := cmd.Flags().Bool("all", false, "show all messages")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		if *all && cmd.Flags().Changed("count") {
			return command.Failf(command.ExitUsage, "--all cannot be combined with --count")
		}
		if *all {
			s.maxCount = 0
		} else if s.maxCount < 1 {
			return command.Failf(command.ExitUsage,
				"--count must be positive, got %d; use --all to show every message", s.maxCount)
		}
		return s.print(cmd.Context(), args[0], out, "--all")
	})
	return cmd
}

func newQueueSearchCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "search NAME [TEXT]",
		Short: "Find messages by content, state or failure, without receiving them",
		Long: "Prints the messages that meet all conditions, as it finds them. TEXT is short for --text.\n" +
			"Press Ctrl-C to stop. Expired messages match only --state expired.",
		Example: "  broker queue search dead order-4711\n" +
			"  broker queue search orders --state in_flight --older-than 1h\n" +
			"  broker queue search orders order-4711 --history",
		Args: cobra.RangeArgs(1, 2),
	}
	out := command.AddOutput(cmd, std.Out, "table")
	s := addSearch(cmd, std, c)
	addHistory(cmd, &s.history, s.filter)
	cmd.Flags().BoolVar(&s.reverse, "reverse", false, "show the newest message first")
	cmd.Flags().IntVar(&s.maxCount, "count", 0, "stop after this many matches (default: no limit)")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		switch {
		case s.maxCount < 0:
			return command.Failf(command.ExitUsage, "--count must not be negative, got %d", s.maxCount)
		case len(args) == 2 && s.filter.Text != "":
			return command.Failf(command.ExitUsage, "give the text either as an argument or with --text, not both")
		case len(args) == 2:
			s.filter.Text = args[1]
		}
		err := s.print(cmd.Context(), args[0], out, "--count 0")
		if err == nil {
			command.PrintEscaped(std.Err, "%d found, %d examined\n", s.found, s.examined)
			explainTextLimits(std, s.filter, int64(s.found))
		}
		return err
	})
	return cmd
}

func newQueueFailuresCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "failures NAME",
		Short: "Count a queue's dead letters by source queue and failure cause",
		Long:  "Reads the whole queue. To see a group's messages, pass its source and cause to 'broker queue search'.",
		Args:  cobra.ExactArgs(1),
	}
	out := command.AddOutput(cmd, std.Out, "table")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		s := search{std: std, client: c, filter: new(adminapi.MessageFilter)}
		counts := failureCounts{}
		err := s.run(cmd.Context(), args[0], func(query url.Values) (step, error) {
			var page adminapi.FailureList
			op := command.WithQuery(command.At(adminapi.ListFailures, args[0]), query)
			err := command.Call(cmd.Context(), c, op, nil, &page)
			for _, f := range page.Failures {
				counts.add(f)
			}
			return step{page.Messages, page.Examined, page.Damaged, page.Next}, err
		})
		if err != nil {
			return err
		}
		groups := counts.sorted()
		t := command.Table{Header: []string{"MESSAGES", "SOURCE", "LATEST", "CAUSE"}}
		causes := []string{}
		for _, g := range groups {
			causes = append(causes, g.Cause)
			if g.Other {
				g.Cause += " (other explanations)"
			}
			t.Add(strconv.Itoa(g.Messages), cmp.Or(g.Source, "-"), command.Age(g.Last), g.Cause)
		}
		return out.Show(map[string]any{"messages": s.found, "failures": groups}, t, causes...)
	})
	return cmd
}

// maxFailureGroups is the number of groups from which new explanations are counted together. Every message may have
// its own.
const maxFailureGroups = 1000

// failureGroup is the sum of one group over all pages.
type failureGroup struct {
	adminapi.Failure
	Other bool `json:"other,omitzero"` // it holds the explanations that got no group of their own
}

// failureCounts holds groups by source and cause.
type failureCounts map[[2]string]failureGroup

func (c failureCounts) add(f adminapi.Failure) {
	g := failureGroup{Failure: f}
	if _, ok := c[[2]string{g.Source, g.Cause}]; !ok && len(c) >= maxFailureGroups && g.Explanation != "" {
		g.Explanation = ""
		g.Cause = g.Reason
		g.Other = true
	}
	key := [2]string{g.Source, g.Cause}
	g.Messages += c[key].Messages
	if c[key].Last.After(g.Last) {
		g.Last = c[key].Last
	}
	c[key] = g
}

// sorted returns the groups, largest first. It shortens the cause "reason:", which excludes explanations, to "reason"
// if there are none to exclude.
func (c failureCounts) sorted() []failureGroup {
	groups := slices.SortedFunc(maps.Values(c), func(x, y failureGroup) int {
		return cmp.Or(y.Messages-x.Messages, cmp.Compare(x.Source, y.Source), cmp.Compare(x.Cause, y.Cause))
	})
	count := map[[2]string]int{}
	for _, g := range groups {
		count[[2]string{g.Source, g.Reason}]++
	}
	for i, g := range groups {
		if g.Explanation == "" && count[[2]string{g.Source, g.Reason}] == 1 {
			groups[i].Cause = strings.TrimSuffix(g.Cause, ":")
		}
	}
	return groups
}

// lineWidth is the number of body characters shown in a table.
const lineWidth = 60

// oneLine shortens a message body to fit in a table cell. For a binary body, it returns the size instead.
func oneLine(m adminapi.Message) string {
	if m.Entries != "" {
		m.Body = strings.ReplaceAll(m.Entries, "\n", ", ")
	} else if m.BodyBase64 != nil {
		return fmt.Sprintf("(%d bytes)", len(m.BodyBase64))
	}
	runes := []rune(m.Body)
	dots := ""
	if len(runes) > lineWidth {
		runes = runes[:lineWidth]
		dots = "..."
	}
	return string(runes) + dots
}
