package admin

import (
	"cmp"
	"encoding/json/v2"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// maxListedLosses limits DiscardEstimate.Queues.
const maxListedLosses = 20

// newDiscardEstimate adds up losses, of which several may belong to one queue.
func newDiscardEstimate(losses []inspect.Loss, partial bool) adminapi.DiscardEstimate {
	out := adminapi.DiscardEstimate{Partial: partial}
	byQueue := map[string]inspect.Loss{}
	for _, loss := range losses {
		if loss.Messages > 0 {
			out.Messages += loss.Messages
			loss.Messages += byQueue[loss.Queue].Messages
			byQueue[loss.Queue] = loss
		}
	}
	out.Queues = slices.SortedFunc(maps.Values(byQueue), func(a, b inspect.Loss) int {
		return cmp.Or(cmp.Compare(b.Messages, a.Messages), cmp.Compare(a.Queue, b.Queue))
	})[:min(len(byQueue), maxListedLosses)]
	return out
}

// previewSettings estimates what patchQueue would discard.
func (a *backend) previewSettings(
	r *http.Request, b rawBody[adminapi.SettingsUpdate],
) (adminapi.DiscardEstimate, error) {
	callerOf(r).dryRun = true
	q, err := a.client.Queue(r.Context(), r.PathValue("queue"))
	if err != nil {
		return adminapi.DiscardEstimate{}, err
	}
	own, others, partial, err := a.previewPatch(r, q, b)
	return newDiscardEstimate(append(others, own), partial), err
}

// previewPatch estimates what the settings in b would discard on this shard and on the others.
func (a *backend) previewPatch(
	r *http.Request, q core.Queue, b []byte,
) (own inspect.Loss, others []inspect.Loss, partial bool, err error) {
	patch, err := parseSettings(b)
	if err != nil {
		return own, nil, false, err
	}
	cfg := q.Config
	if err := patch.Apply(&cfg, a.setAttributes); err != nil {
		return own, nil, false, err
	}
	own, err = a.engine.PreviewConfigure(q.Name, func(c *settings.QueueConfig) error {
		return patch.Apply(c, a.setAttributes)
	})
	// Only the home shard knows its new share of the limits.
	resharded := q.Config.DropsOldest() && !cfg.Shards.Equal(q.Config.Shards)
	// Only the home shard has the internal queues.
	elsewhere := errors.Is(err, core.ErrNoQueue)
	// Only the home shard has the histories.
	historyElsewhere := cfg.History != q.Config.History && a.engine.Shard() != core.HomeShard
	harmless := own.Setting == "" && !resharded && !historyElsewhere
	decided := err != nil || harmless
	if decided && !elsewhere {
		return own, nil, false, err
	}
	r = r.Clone(r.Context())
	if r.URL, err = url.Parse(adminapi.Spec(adminapi.PreviewQueueUpdate).At(q.Name).URL()); err != nil {
		return own, nil, false, err
	}
	responses, missing := fanOutBody[adminapi.DiscardEstimate](a, r, b)
	for _, response := range responses {
		others = append(others, response.Queues...)
	}
	partial = slices.ContainsFunc(missing, func(shard int) bool {
		return slices.Contains(q.Placement.Partitions, shard)
	})
	sharesUnknown := resharded && !q.Placement.HomeOnly()
	return own, others, partial || sharesUnknown, nil
}

// previewReload describes what reloading this node would do.
func (s *Server) previewReload(_ http.ResponseWriter, r *http.Request) (adminapi.ReloadPreview, error) {
	callerOf(r).dryRun = true
	if err := checkNoBody(r); err != nil || s.options.PlanReload == nil {
		return adminapi.ReloadPreview{}, err
	}
	plan, err := s.options.PlanReload(r.Context())
	if err != nil {
		return adminapi.ReloadPreview{}, fmt.Errorf("%w: invalid configuration: %w", errBadRequest, err)
	}
	preview := adminapi.ReloadPreview{Result: plan.Result, Effects: plan.Effects, NeedsConfirmation: plan.NeedsConfirmation}
	var req adminapi.EstimateRequest
	for _, e := range plan.Policies {
		req.Policies = append(req.Policies, apiPolicy(e))
	}
	if s.backend.Load() == nil {
		return preview, nil // a standby applies nothing that can discard messages
	}
	err = s.call(r, func(a *backend) error {
		preview.DiscardEstimate = a.previewPlan(r, plan, req)
		return nil
	})
	return preview, err
}

// previewPlan reports a failure as a partial estimate, because a node that is in trouble may need the reload.
func (a *backend) previewPlan(
	r *http.Request, plan adminapi.ReloadPlan, req adminapi.EstimateRequest,
) adminapi.DiscardEstimate {
	var remote []inspect.Loss
	partial := false
	edits := map[string]func(*settings.QueueConfig) error{}
	for name, update := range plan.Queues {
		q, err := a.client.Queue(r.Context(), name)
		if err != nil {
			continue // the reload creates the queue, or cannot change it
		}
		patch := update.Patch(q.Config)
		edits[name] = update.Apply
		req.Queues = append(req.Queues, adminapi.QueueDefinition{Name: name, Settings: patch})
		if !q.Placement.HomeOnly() && !plan.PoliciesChanged {
			b, encodeErr := json.Marshal(patch)
			_, others, missing, err := a.previewPatch(r, q, b)
			remote = append(remote, others...)
			partial = partial || missing || cmp.Or(encodeErr, err) != nil
		}
	}
	if plan.PoliciesChanged { // they can affect any queue on any shard
		estimate, err := a.estimate(r, req)
		estimate.Partial = estimate.Partial || err != nil
		return estimate
	}
	policies, _ := a.compile(req.Policies) // they are in effect, even if they do not fit together
	own, err := a.engine.PreviewPolicies(r.Context(), policies, edits)
	return newDiscardEstimate(append(own, remote...), partial || err != nil)
}

// previewOverflow estimates what the destinations of a move would drop to make room. It reads the source only if all
// of its messages together would overflow a destination.
func (a *backend) previewOverflow(r *http.Request, req adminapi.TaskRequest) (adminapi.DiscardEstimate, error) {
	callerOf(r).dryRun = true

	ctx := r.Context()
	move := moveOptions(&req, r.PathValue("queue"))
	move = move.WithDefaults()
	toSources := move.Destination == "" // each message returns to the queue that dead-lettered it
	source, err := a.describeQueue(ctx, move.Source)
	destinations := []string{move.Destination}
	if err == nil && toSources {
		destinations, err = a.client.Sources(ctx, move.Source, "", maxListedSources)
	}
	if err != nil || move.Delete {
		return adminapi.DiscardEstimate{}, err
	}
	if move.History {
		auditHistory(r)
		h := a.engine.Histories().Stats(move.Source)
		source.Stats = adminapi.Stats{Messages: h.Entries, Ready: h.Entries, Bytes: h.Bytes}
	}

	var losses []inspect.Loss
	partial := false
	for _, name := range destinations {
		q, err := a.client.Queue(ctx, name)
		filteredOut := toSources && move.Filter.Source != "" && move.Filter.Source != name
		if err != nil || !q.Config.DropsOldest() || filteredOut {
			continue // startTask reports a missing destination
		}
		stats, err := a.client.Stats(ctx, name)
		if err != nil {
			return adminapi.DiscardEstimate{}, err
		}
		excess := func(added int64) inspect.Loss {
			averageBytes := source.Stats.Bytes / max(source.Stats.Messages, 1)
			setting, n := q.Config.Excess(stats.Messages+added, stats.InFlight, stats.Bytes+added*averageBytes)
			return inspect.Loss{Queue: name, Setting: setting, Messages: n}
		}
		if excess(source.Stats.Messages).Messages == 0 {
			continue
		}

		// Count the messages that would reach this destination. Only a filter requires reading them.
		moved := adminapi.TaskPreview{
			Matched: min(source.Stats.Ready+source.Stats.Blocked, cmp.Or(move.Limit, source.Stats.Messages)),
		}
		part := move
		if toSources {
			part.Filter.Source = name
			part.Filter.IDs = nil
			// previewTask fails for the ID of another source's message.
			part.Limit = cmp.Or(move.Limit, int64(len(move.Filter.IDs)))
		}
		if !part.Filter.IsZero() {
			moved, err = a.previewTask(ctx, part, true)
			if err != nil {
				return adminapi.DiscardEstimate{}, err
			}
		}

		losses = append(losses, excess(moved.Matched))
		partial = moved.Partial
		if partial {
			break
		}
	}
	return newDiscardEstimate(losses, partial), nil
}
