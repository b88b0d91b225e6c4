package command

import (
	"context"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// UnconfirmedError is the broker's refusal of a change that needs confirmation.
type UnconfirmedError string

// Error implements error.
func (e UnconfirmedError) Error() string { return string(e) }

// AddDiscardFlag adds --yes to a command that asks only if it would discard messages or stop clients.
func AddDiscardFlag(cmd *cobra.Command) *bool {
	return cmd.Flags().BoolP("yes", "y", false,
		"do not ask for confirmation if messages would be discarded or clients stopped")
}

// AddAcceptFlag adds --yes to a command that can lose the data of a whole node or shard. Such a command has no prompt.
func AddAcceptFlag(cmd *cobra.Command) *bool {
	return cmd.Flags().BoolP("yes", "y", false, "accept the loss; required even at a terminal")
}

// ConfirmDiscards runs the preview of a request, and asks for confirmation if the request would discard messages.
func ConfirmDiscards[In any](
	ctx context.Context, std Streams, c *Client, op adminapi.Operation[In, adminapi.DiscardEstimate], body In,
) error {
	var estimate adminapi.DiscardEstimate
	err := Call(ctx, c, op, body, &estimate)
	if HasExitCode(err, ExitUsage) {
		return nil // the request is invalid, and its own failure is more precise
	}
	if err != nil {
		return err
	}
	if what := AnnouncePreview(std.Err, adminapi.ReloadPreview{DiscardEstimate: estimate}); what != "" {
		return Confirm(std, what)
	}
	return nil
}

// AnnouncePreview is like AnnounceOutcome for the result of a preview.
func AnnouncePreview(w io.Writer, preview adminapi.ReloadPreview) (what string) {
	outcome := adminapi.Outcome{Effects: preview.Effects}
	if preview.Messages > 0 || preview.Partial {
		outcome.Discards = &preview.DiscardEstimate
	}
	return AnnounceOutcome(w, outcome)
}

// AnnounceOutcome prints the discards and effects of a change. It returns the phrase for Confirm, which is empty if the
// change needs no confirmation.
func AnnounceOutcome(w io.Writer, o adminapi.Outcome) (what string) {
	var phrases []string
	if len(o.Effects) > 0 {
		AnnounceEffects(w, o.Effects)
		phrases = append(phrases, "cause the effects listed above")
	}
	if o.Discards != nil {
		phrases = append(phrases, announceDiscards(w, *o.Discards))
	}
	return strings.Join(phrases, " and ")
}

// AnnounceEffects prints each effect of a change on its own line.
func AnnounceEffects(w io.Writer, effects []string) {
	for _, effect := range effects {
		PrintEscaped(w, "effect: %s\n", effect)
	}
}

// announceDiscards prints what each queue would lose, and returns a phrase for the total.
func announceDiscards(w io.Writer, estimate adminapi.DiscardEstimate) string {
	for _, loss := range estimate.Queues {
		PrintEscaped(w, "%s: %s would discard about %s\n", loss.Queue, loss.Setting, MessagesText(loss.Messages, false))
	}
	what := "discard about " + MessagesText(estimate.Messages, false)
	if estimate.Partial {
		what += ", and possibly more that cannot be counted now"
	}
	return what
}
