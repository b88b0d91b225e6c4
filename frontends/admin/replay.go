package admin

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

var (
	errWouldReorder      = errors.New("the replay would put FIFO groups out of order")
	errHistoryIncomplete = errors.New("the replay would be incomplete")
)

const (
	// maxOrderCheckTime leaves a dry run time for its count; see maxPreviewTime.
	maxOrderCheckTime = 10 * time.Second
	maxNamedGroups    = 10
)

// checkReplay refuses a replay that would reorder a FIFO group, or that starts at a time from which the history is incomplete,
// unless the request allows that. A dry run reports the latter in its result instead.
func (a *backend) checkReplay(ctx context.Context, o core.MoveOptions, req *adminapi.TaskRequest) error {
	if !req.AllowReorder {
		if err := a.checkReplayOrder(ctx, o); err != nil {
			return err
		}
	}
	hasStart := o.Filter.From != 0 || o.Filter.MaxAge != 0
	if !hasStart || req.AllowIncomplete || req.DryRun {
		return nil
	}
	coverage, err := a.historyCoverage(o)
	if coverage != nil {
		return fmt.Errorf("%w: %s", errHistoryIncomplete, coverage.Summary)
	}
	return err
}

func (a *backend) checkReplayOrder(ctx context.Context, o core.MoveOptions) error {
	limited, cancel := context.WithTimeout(ctx, maxOrderCheckTime)
	defer cancel()
	groups, err := a.client.ReorderedGroups(limited, o, maxNamedGroups+1)
	var found string
	switch {
	case len(groups) > 0:
		found = "messages of " + groupsText(groups)
	case errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil:
		found = fmt.Sprintf("messages, whose groups could not be compared with so many entries in %v", maxOrderCheckTime)
	default:
		return err
	}
	return fmt.Errorf("%w: %s has %s, and consumers would get those before the copies; "+
		"pause %[2]s, replay to a new FIFO queue, drain that queue, and then resume %[2]s",
		errWouldReorder, o.Destination, found)
}

// groupsText names the first maxNamedGroups groups.
func groupsText(groups []string) string {
	if len(groups) == 1 {
		return fmt.Sprintf("the group %q", groups[0])
	}
	var names []string
	for _, group := range groups {
		names = append(names, fmt.Sprintf("%q", group))
	}
	if len(names) > maxNamedGroups {
		return "the groups " + strings.Join(names[:maxNamedGroups], ", ") + " and others"
	}
	return "the groups " + strings.Join(names, ", ")
}

// gapTexts completes the sentence "From A to B, ...".
var gapTexts = map[message.GapReason]string{
	message.GapOff:       "the history was off",
	message.GapAgedOut:   "entries have aged out",
	message.GapYielded:   "entries were dropped to make space",
	message.GapSkipped:   "entries were skipped because of a full store or damaged data",
	message.GapNoContent: "entries were kept without their content",
	message.GapErased:    "entries were erased or purged",
	message.GapSharded:   "the queue had messages on other shards",
	message.GapUnknown:   "it is unknown what an earlier release or a salvage has kept",
	message.GapSeveral:   "entries are missing for several reasons",
}

// historyCoverage describes what the history covers of a task's period. It returns nil if the history covers all of it.
func (a *backend) historyCoverage(o core.MoveOptions) (*adminapi.HistoryCoverage, error) {
	c, err := a.client.HistoryCoverage(o.Source, o.Filter)
	if err != nil || len(c.Gaps) == 0 {
		return nil, err
	}
	text := func(ms int64) string { return fromMillis(ms).Format(time.RFC3339Nano) }
	period := func(from, until int64) string { return fmt.Sprintf("from %s to %s", text(from), text(until)) }

	out := new(adminapi.HistoryCoverage)
	var covered, missing []string
	next := c.From // the gaps so far end here
	for _, gap := range c.Gaps {
		if next < gap.From {
			covered = append(covered, period(next, gap.From))
		}
		next = max(next, gap.Until)
		missing = append(missing, period(gap.From, gap.Until)+", "+gapTexts[gap.Reason])
		out.Gaps = append(out.Gaps, adminapi.HistoryGap{
			From: fromMillis(gap.From), Until: fromMillis(gap.Until), Reason: string(gap.Reason),
		})
	}
	if c.Until == 0 && next <= a.engine.Now() {
		covered = append(covered, "since "+text(next))
	} else if next < c.Until {
		covered = append(covered, period(next, c.Until))
	}

	extent := "no part of the period completely"
	if len(covered) > 0 {
		extent = "the period only " + strings.Join(covered, " and ")
	}
	out.Summary = fmt.Sprintf("the history of %s covers %s; %s", o.Source, extent, strings.Join(missing, "; "))
	return out, nil
}
