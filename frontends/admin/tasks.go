package admin

import (
	"cmp"
	"context"
	"encoding/json/v2"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// maxPreviewTime limits the count of a dry run, so that the response arrives before a relay or client gives up.
const maxPreviewTime = 20 * time.Second

func (a *backend) startTask(r *http.Request, b rawBody[adminapi.TaskRequest]) (adminapi.Task, error) {
	var req adminapi.TaskRequest
	if err := b.decode(&req); err != nil {
		return adminapi.Task{}, err
	}
	o := moveOptions(&req, r.PathValue("queue"))
	auditTask(r, &req)
	var err error
	replays := req.History && !req.Delete
	switch {
	case req.Rate < 0 || req.Rate > core.MaxMoveRate:
		err = fmt.Errorf("%w: invalid rate %d: use 0 to %d", core.ErrInvalidArgument, req.Rate, core.MaxMoveRate)
	case req.AllowReorder && !replays, req.AllowIncomplete && !replays:
		err = fmt.Errorf("%w: allow_reorder and allow_incomplete apply only to a replay", core.ErrInvalidArgument)
	case req.Destination == "" && !req.Delete && !req.History && req.Filter == nil:
		err = a.checkDeadLetters(r, o.Source)
	}
	if err = cmp.Or(err, checkSelection(b, &req)); err != nil {
		return adminapi.Task{}, err
	}
	check := o
	check.CheckOnly = true
	if _, err := a.client.StartMove(r.Context(), check); errors.Is(err, core.ErrMoveTarget) {
		advice := cmp.Or(match.QueueHint(o.Destination), "create it with 'broker queue create'")
		return adminapi.Task{}, fmt.Errorf("%w: %s; %s", err, o.Destination, advice)
	} else if err != nil {
		return adminapi.Task{}, err
	}
	if replays {
		if err := a.checkReplay(r.Context(), o.WithDefaults(), &req); err != nil {
			return adminapi.Task{}, err
		}
	}
	if req.DryRun || len(o.Filter.IDs) > 0 {
		preview, err := a.previewTask(r.Context(), o.WithDefaults(), req.DryRun)
		if err == nil && req.DryRun && req.History {
			preview.Coverage, err = a.historyCoverage(o)
		}
		if err != nil || req.DryRun {
			callerOf(r).alternative = preview
			return adminapi.Task{}, err
		}
	}
	t, err := a.client.StartMove(r.Context(), o)
	if err != nil {
		return adminapi.Task{}, err
	}
	task := apiTask(&t)
	if c := callerOf(r); task.Filtered {
		c.reason = fmt.Sprintf("task %s: %s", task.ID, c.reason) // the entry for the task's end has the same ID
	}
	return task, nil
}

func moveOptions(req *adminapi.TaskRequest, source string) core.MoveOptions {
	o := core.MoveOptions{
		Source:         source,
		Destination:    req.Destination,
		Rate:           req.Rate,
		SkipUnroutable: true,
		Limit:          req.Count,
		Delete:         req.Delete,
		History:        req.History,
	}
	if req.Filter != nil {
		o.Filter = req.Filter.Core()
	}
	return o
}

// checkSelection refuses a request whose body has an empty condition, such as the "id": [] of a script whose search
// found nothing. Ignoring the condition would widen the selection.
func checkSelection(body []byte, req *adminapi.TaskRequest) error {
	var given, effective map[string]any
	encoded, _ := json.Marshal(req) // omits the empty members
	if json.Unmarshal(body, &given) != nil || json.Unmarshal(encoded, &effective) != nil {
		return nil // the body is empty
	}
	givenFilter, _ := given["filter"].(map[string]any)
	effectiveFilter, _ := effective["filter"].(map[string]any)
	for name := range givenFilter {
		text, isString := effectiveFilter[name].(string)
		blankSelector := isString && name == "selector" && strings.TrimSpace(text) == ""
		if effectiveFilter[name] == nil || blankSelector {
			return fmt.Errorf("%w: the filter's %s must not be empty or zero", core.ErrInvalidArgument, name)
		}
	}
	if _, ok := given["filter"]; ok && len(givenFilter) == 0 {
		return fmt.Errorf("%w: the filter has no condition", core.ErrInvalidArgument)
	}
	if _, ok := given["count"]; ok && req.Count == 0 {
		return fmt.Errorf("%w: count must be positive; omit it to take all messages", core.ErrInvalidArgument)
	}
	return nil
}

// auditTask describes the request for the audit log.
func auditTask(r *http.Request, req *adminapi.TaskRequest) {
	c := callerOf(r)
	if req.History {
		auditHistory(r)
	}
	if req.DryRun {
		// The number of matches reveals what the messages contain, as a search does.
		c.action = "task.preview"
		c.dryRun = true
		c.reads = req.Filter != nil
		return
	}
	if req.Delete {
		c.action = "message.delete"
	}
	if req.Destination != "" {
		c.resource += " -> " + req.Destination
	}
	if req.Filter != nil {
		c.reason = "filter by " + conditionNames(req.Filter.Query())
	}
}

// previewTask counts the messages that a task would take. It fails if one of the filter's IDs matches no message.
// Unless countAll is set, it stops once it has found every ID.
func (a *backend) previewTask(
	ctx context.Context, o core.MoveOptions, countAll bool,
) (preview adminapi.TaskPreview, _ error) {
	search := core.SearchOptions{Filter: o.Filter, History: o.History, Limit: maxMessages, Count: len(o.Filter.IDs) == 0}
	if o.Filter.IsZero() {
		q, err := a.client.Queue(ctx, o.Source)
		if err != nil {
			return preview, err
		}
		search.Filter.States = []inspect.State{inspect.Ready}
		if q.Config.Kind != settings.KindFIFO {
			search.Filter.States = append(search.Filter.States, inspect.Blocked)
		}
	}
	missing := map[string]*inspect.Matcher{}
	for _, id := range o.Filter.IDs {
		missing[id], _ = (&inspect.Filter{IDs: []string{id}}).Compile(0) // StartMove has validated the IDs
	}
	limit := cmp.Or(o.Limit, math.MaxInt64)
	began := time.Now()
	preview.AsOf = adminapi.Time(a.engine.Now())
	for more := true; more; {
		counting := countAll && preview.Matched < limit
		if !counting && len(missing) == 0 {
			break
		}
		if preview.Partial = time.Since(began) > maxPreviewTime; preview.Partial {
			return preview, nil
		}
		page, err := a.client.Search(ctx, o.Source, search)
		if err != nil {
			return preview, err
		}
		for i := range page.Messages {
			maps.DeleteFunc(missing, func(_ string, m *inspect.Matcher) bool {
				found, _ := m.Headers(&page.Messages[i].Stored) // only a selector can fail
				return found
			})
		}
		preview.Matched = min(preview.Matched+int64(page.Matched), limit)
		if o.Destination == "" && !o.Delete {
			preview.Skipped = min(preview.Skipped+a.countUnroutable(ctx, &page), preview.Matched)
		}
		search.After = page.Next
		more = page.More
	}
	if len(missing) > 0 {
		where := o.Source
		if o.History {
			where = "the history of " + o.Source
		}
		return preview, fmt.Errorf("%w: nothing was changed, because no message in %s matches the ID %s",
			core.ErrNoMessage, where, strings.Join(slices.Sorted(maps.Keys(missing)), ", "))
	}
	return preview, nil
}

// countUnroutable counts the matches of a search that are not dead letters, or whose source queue has been deleted.
func (a *backend) countUnroutable(ctx context.Context, page *core.SearchPage) (n int64) {
	bySource := map[string]int64{}
	for _, g := range page.Failures {
		bySource[g.Source] += int64(g.Messages)
	}
	for i := range page.Messages {
		bySource[page.Messages[i].DeadLetter.Source]++
	}
	for source, messages := range bySource {
		if source == "" {
			n += messages
		} else if _, err := a.client.Queue(ctx, source); errors.Is(err, core.ErrNoQueue) {
			n += messages
		}
	}
	return n
}

// checkDeadLetters checks that the named queue is another queue's dead-letter queue, holds dead letters, or is a
// fallback such as ActiveMQ.DLQ. As in SQS, only then may a move task omit its destination.
func (a *backend) checkDeadLetters(r *http.Request, name string) error {
	if q, err := a.client.Queue(r.Context(), name); err != nil || q.Config.ForDeadLetters || isFallbackQueue(name) {
		return err
	}
	sources, err := a.client.Sources(r.Context(), name, "", 1)
	if err == nil && len(sources) == 0 && !a.engine.Catalog().HoldsDeadLetters(name) {
		err = fmt.Errorf("%w: %s is not a dead-letter queue, so a destination is required",
			core.ErrInvalidArgument, name)
	}
	return err
}

func (a *backend) listTasks(r *http.Request) (adminapi.TaskList, error) {
	limit, err := queryInt(r, "limit", core.MoveTasksKept, core.MoveTasksKept)
	if err != nil {
		return adminapi.TaskList{}, err
	}
	tasks, err := a.client.MoveTasks(r.Context(), r.PathValue("queue"), limit)
	if err != nil {
		return adminapi.TaskList{}, err
	}
	list := adminapi.TaskList{Tasks: make([]adminapi.Task, len(tasks))}
	for i := range tasks {
		list.Tasks[i] = apiTask(&tasks[i])
	}
	return list, nil
}

func (a *backend) cancelTask(r *http.Request) (adminapi.TaskProgress, error) {
	id, err := strconv.ParseUint(r.PathValue("task"), 16, 64)
	if err != nil {
		return adminapi.TaskProgress{}, core.ErrNoMove
	}
	moved, err := a.client.CancelMove(r.Context(), r.PathValue("queue"), core.Seq(id))
	if err != nil {
		return adminapi.TaskProgress{}, err
	}
	tasks, err := a.client.MoveTasks(r.Context(), r.PathValue("queue"), math.MaxInt32)
	for _, t := range tasks {
		if t.ID == core.Seq(id) {
			t.Moved = moved
			return taskProgress(&t), nil
		}
	}
	return adminapi.TaskProgress{Action: "move", Moved: moved}, err // too old to be listed
}

func taskProgress(t *core.MoveTask) adminapi.TaskProgress {
	switch {
	case t.Delete:
		return adminapi.TaskProgress{Action: "delete", Deleted: t.Moved}
	case t.History:
		return adminapi.TaskProgress{Action: "replay", Moved: t.Moved}
	case t.Destination == "":
		return adminapi.TaskProgress{Action: "redrive", Moved: t.Moved}
	}
	return adminapi.TaskProgress{Action: "move", Moved: t.Moved}
}

func apiTask(t *core.MoveTask) adminapi.Task {
	return adminapi.Task{
		TaskProgress: taskProgress(t),
		ID:           strconv.FormatUint(uint64(t.ID), 16),
		Source:       t.Source,
		History:      t.History,
		Destination:  t.Destination,
		Filtered:     !t.Filter.IsZero(),
		Rate:         t.Rate,
		State:        enumName(t.State, moveStateNames),
		Failure:      enumName(t.Failure, moveFailureNames),
		StartedAt:    fromMillis(t.StartedAt),
		Total:        t.ToMove,
		Expired:      t.Expired,
		Skipped:      t.Skipped,
		Examined:     t.Examined,
		ToExamine:    t.ToExamine,
	}
}

// moveStateNames lists the API names of core.MoveState, indexed by value.
var moveStateNames = []string{"running", "completed", "cancelling", "cancelled", "failed"}

// moveFailureNames lists the API names of core.MoveFailure, indexed by value.
var moveFailureNames = []string{"", "no_destination", "no_origin", "destination_full", "unreadable", "time_over", "too_large"}
