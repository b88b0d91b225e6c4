package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/definitions"
)

var errWouldDiscard = errors.New("the change needs confirmation")

// Limits on the search for the effects of a change. A confirmed revocation must not wait long for its own description.
const (
	effectsWait          = 10 * time.Second
	confirmedEffectsWait = 250 * time.Millisecond
)

// confirm adds to out what changed entries and queues would discard, and their other effects. It reports whether the
// request's parameters dry_run and discard allow the change. Every change of definitions must pass it.
func (d definitionsAPI) confirm(
	a *backend, r *http.Request, out *adminapi.Outcome, changes []definitions.Entry, queues []adminapi.QueueDefinition,
) (bool, error) {
	dryRun, badDryRun := queryFlag(r, "dry_run")
	accepted, badDiscard := queryFlag(r, "discard")
	if err := cmp.Or(badDryRun, badDiscard); err != nil {
		return false, err
	}
	if r.URL.Query().Has("dry_run") && r.URL.Query().Get("dry_run") == "" {
		return false, fmt.Errorf("%w: dry_run needs the value true or false", errBadRequest)
	}
	callerOf(r).dryRun = dryRun
	if len(queues) > 0 || hasKind(changes, definitions.KindPolicy) {
		estimate, err := a.estimate(r, adminapi.EstimateRequest{Policies: d.policies(changes), Queues: queues})
		if err != nil {
			return false, err
		}
		if estimate.Messages > 0 || estimate.Partial {
			out.Discards = &estimate
		}
	}
	wait := effectsWait
	if accepted && !dryRun {
		wait = confirmedEffectsWait
	}
	ctx, cancel := context.WithTimeout(r.Context(), wait)
	defer cancel()
	out.Effects = append(out.Effects, d.enforcer.Effects(ctx, changes)...)
	if accepted || dryRun {
		return !dryRun, nil
	}
	err := confirmationError(*out)
	return err == nil, err
}

// hasKind reports whether an entry has one of the kinds.
func hasKind(entries []definitions.Entry, kinds ...definitions.Kind) bool {
	return slices.ContainsFunc(entries, func(e definitions.Entry) bool { return slices.Contains(kinds, e.Kind) })
}

// confirmationError returns the reasons for which the change needs confirmation, or nil.
func confirmationError(o adminapi.Outcome) error {
	reasons := slices.Clone(o.Effects)
	if o.Discards != nil {
		loss := fmt.Sprintf("it would discard about %d messages", o.Discards.Messages)
		if o.Discards.Partial {
			loss += ", and possibly more that cannot be counted now"
		}
		reasons = append(reasons, loss)
	}
	if len(reasons) == 0 {
		return nil
	}
	return fmt.Errorf("%w: %s; repeat it with dry_run=true for details, or with discard=true",
		errWouldDiscard, strings.Join(reasons, "; "))
}
