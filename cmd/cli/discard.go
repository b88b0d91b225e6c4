package cli

import (
	"context"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// unconfirmedError is the broker's refusal of a change that needs confirmation.
type unconfirmedError string

func (e unconfirmedError) Error() string { return string(e) }

// addDiscardFlag adds --yes to a command that asks only if it would discard messages or stop clients.
func addDiscardFlag(cmd *cobra.Command) *bool {
	return cmd.Flags().BoolP("yes", "y", false,
		"do not ask for confirmation if messages would be discarded or clients stopped")
}

// addAcceptFlag adds --yes to a command that can lose the data of a whole node or shard. Such a command has no prompt.
func addAcceptFlag(cmd *cobra.Command) *bool {
	return cmd.Flags().BoolP("yes", "y", false, "accept the loss; required even at a terminal")
}

// confirmDiscards runs the preview of a request, and asks for confirmation if the request would discard messages
// or, as only a reload can, have other effects.
func confirmDiscards[In any, Out adminapi.DiscardEstimate | adminapi.ReloadPreview](ctx context.Context, std streams,
	c *client, op adminapi.Operation[In, Out], body In,
) error {
	var preview adminapi.ReloadPreview // includes the fields of a DiscardEstimate
	err := call(ctx, c, adminapi.Operation[In, adminapi.ReloadPreview](op), body, &preview)
	if hasExitCode(err, exitUsage) {
		return nil // the request is invalid, and its own failure is more precise
	}
	if err != nil {
		return err
	}
	if what := announcePreview(std.err, preview); what != "" {
		return confirm(std, what)
	}
	return nil
}

// announcePreview is like announceOutcome for the result of a preview.
func announcePreview(w io.Writer, preview adminapi.ReloadPreview) (what string) {
	outcome := adminapi.Outcome{Effects: preview.Effects}
	if preview.Messages > 0 || preview.Partial {
		outcome.Discards = &preview.DiscardEstimate
	}
	return announceOutcome(w, outcome)
}

// announceOutcome prints the discards and effects of a change. It returns the phrase for confirm, which is empty if the
// change needs no confirmation.
func announceOutcome(w io.Writer, o adminapi.Outcome) (what string) {
	var phrases []string
	if len(o.Effects) > 0 {
		announceEffects(w, o.Effects)
		phrases = append(phrases, "cause the effects listed above")
	}
	if o.Discards != nil {
		phrases = append(phrases, announceDiscards(w, *o.Discards))
	}
	return strings.Join(phrases, " and ")
}

func announceEffects(w io.Writer, effects []string) {
	for _, effect := range effects {
		printEscaped(w, "effect: %s\n", effect)
	}
}

// announceDiscards prints what each queue would lose, and returns a phrase for the total.
func announceDiscards(w io.Writer, estimate adminapi.DiscardEstimate) string {
	for _, loss := range estimate.Queues {
		printEscaped(w, "%s: %s would discard about %s\n", loss.Queue, loss.Setting, messagesText(loss.Messages, false))
	}
	what := "discard about " + messagesText(estimate.Messages, false)
	if estimate.Partial {
		what += ", and possibly more that cannot be counted now"
	}
	return what
}
