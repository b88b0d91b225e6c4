package cli

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/frontends/admin"
)

// peekPage is the maximum number of messages per request.
const peekPage = 100

// peek yields a queue's messages in order, one API response at a time. To resume an earlier listing, pass its
// pagination token.
//
// Iteration stops at the first error or after maxCount messages (0 means no limit).
func peek(ctx context.Context, c *client, queue, after string, maxCount int) iter.Seq2[admin.MessageList, error] {
	return func(yield func(admin.MessageList, error) bool) {
		for got := 0; maxCount == 0 || got < maxCount; {
			limit := peekPage
			if maxCount > 0 {
				limit = min(limit, maxCount-got)
			}
			query := url.Values{"limit": {strconv.Itoa(limit)}}
			if after != "" {
				query.Set("after", after)
			}
			var page admin.MessageList
			err := c.do(ctx, http.MethodGet, admin.QueuePath(queue, "messages")+"?"+query.Encode(), nil, &page)
			if !yield(page, err) || err != nil || page.Next == "" {
				return
			}
			got, after = got+len(page.Messages), page.Next
		}
	}
}

func newQueuePeekCommand(std streams, c *client) *cobra.Command {
	var maxCount int
	var all bool
	var after string
	cmd := &cobra.Command{
		Use:   "peek NAME",
		Short: "Show messages without receiving them",
		Long: "-o json prints one line per message with all its metadata, and -o yaml one document per message.\n" +
			"Add --all to export a whole queue, such as a dead-letter queue.",
		Args: cobra.ExactArgs(1),
	}
	out := addOutput(cmd, std.out, "table")
	cmd.Flags().IntVar(&maxCount, "count", 10, "maximum number of messages to show")
	cmd.Flags().BoolVar(&all, "all", false, "show all messages")
	cmd.Flags().StringVar(&after, "after", "", "continue from the cursor printed by an earlier peek")
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error {
		if all && cmd.Flags().Changed("count") {
			return failf(exitUsage, "--all cannot be combined with --count")
		}
		if all {
			maxCount = 0
		} else if maxCount < 1 {
			return failf(exitUsage, "--count must be positive, got %d; use --all to show every message", maxCount)
		}
		t := table{header: []string{"ID", "STATE", "RECEIVES", "AGE", "BODY"}}
		for page, err := range peek(cmd.Context(), c, args[0], after, maxCount) {
			if err != nil {
				return err
			}
			after = page.Next
			for _, m := range page.Messages {
				if out.format == "table" {
					t.add(m.ID, m.State, strconv.Itoa(int(m.Receives)), age(m.EnqueuedAt), oneLine(m))
				} else if err := out.stream(m, m.ID); err != nil {
					return err
				}
			}
		}
		if after != "" {
			printEscaped(std.err, "more messages are available: use --all or --after %s\n", after)
		}
		if out.format != "table" {
			return nil
		}
		return t.write(out.w)
	})
	return cmd
}

func newQueueRemoveMessageCommand(std streams, c *client) *cobra.Command {
	var yes bool
	cmd := &cobra.Command{
		Use:   "rm-message NAME ID...",
		Short: "Delete individual messages by the IDs that peek shows",
		Long: "In-flight messages can be deleted too. In a FIFO queue, only in-flight messages can be deleted;\n" +
			"receive the others first.",
		Args: cobra.MinimumNArgs(2),
	}
	cmd.Flags().BoolVarP(&yes, "yes", "y", false, "skip the confirmation prompt")
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error {
		queue, ids := args[0], map[string]bool{}
		for _, id := range args[1:] {
			ids[id] = true
		}
		if !yes {
			if err := confirm(std, fmt.Sprintf("delete %s from %s", strings.Join(args[1:], ", "), queue)); err != nil {
				return err
			}
		}
		var found []admin.Message
		for page, err := range peek(cmd.Context(), c, queue, "", 0) {
			if err != nil {
				return err
			}
			for _, m := range page.Messages {
				if ids[m.ID] {
					delete(ids, m.ID)
					found = append(found, m)
				}
			}
			if len(ids) == 0 {
				break
			}
		}
		if len(ids) > 0 {
			return failf(exitNotFound, "nothing was deleted: %s has no message %s", queue, strings.Join(slices.Sorted(maps.Keys(ids)), ", "))
		}
		for batch := range slices.Chunk(found, pubBatch) {
			if err := deleteMessages(cmd.Context(), c, queue, batch); err != nil {
				return err
			}
		}
		return nil
	})
	return cmd
}

// deleteMessages deletes messages that an earlier call to peek returned. It sends them all in one request, so the list
// must not be longer than pubBatch, the maximum batch size.
func deleteMessages(ctx context.Context, c *client, queue string, list []admin.Message) error {
	var req admin.SettleRequest
	for _, m := range list {
		req.Settlements = append(req.Settlements, admin.Settlement{Receipt: m.Receipt, Action: "delete"})
	}
	var res admin.SettleResponse
	if err := c.do(ctx, http.MethodPost, admin.QueuePath(queue, "settle"), req, &res); err != nil {
		return err
	}
	for i, r := range res.Results {
		switch {
		case r.Error == nil:
		case r.Error.Code == "receipt_expired":
			return failf(exitConflict, "%s is in a FIFO queue and must be received before it can be deleted; use 'broker sub'", list[i].ID)
		default:
			return failf(exitError, "delete %s: %s", list[i].ID, r.Error.Message)
		}
	}
	return nil
}

// lineWidth is the number of body characters shown in a table.
const lineWidth = 60

// oneLine shortens a message body to fit in a table cell. For a binary body, it returns the size instead.
func oneLine(m admin.Message) string {
	if m.BodyBase64 != nil {
		return fmt.Sprintf("(%d bytes)", len(m.BodyBase64))
	}
	runes := []rune(m.Body)
	dots := ""
	if len(runes) > lineWidth {
		runes, dots = runes[:lineWidth], "..."
	}
	return string(runes) + dots
}
