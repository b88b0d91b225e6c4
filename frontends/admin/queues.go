package admin

import (
	"cmp"
	"context"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"math"
	"net/http"
	"strings"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/plugins"
)

// maxListedSources limits Queue.DeadLetterSources.
const maxListedSources = 100

// createRequest decodes an [adminapi.CreateQueueRequest]. It embeds Queue, so that a client can post the response of
// a GET to create a queue. The copy also gets that queue's defaults, such as the retention of SQS.
type createRequest struct {
	adminapi.Queue
	Settings jsontext.Value `json:"settings"`
}

func (a *backend) createQueue(r *http.Request, b rawBody[adminapi.CreateQueueRequest]) (adminapi.Queue, error) {
	var req createRequest
	if err := decode(b, &req); err != nil {
		return adminapi.Queue{}, err
	}
	auditResource(r, req.Name)
	cond, err := parseCreation(r, "queue", req.Name)
	if err != nil {
		return adminapi.Queue{}, err
	}
	requested, err := parseSettings(req.Settings)
	if err != nil {
		return adminapi.Queue{}, err
	}
	cfg, err := requested.NewConfigWithDefaults(req.Name, req.Effective.Defaults(req.Origins), a.setAttributes)
	if err == nil {
		err = cmp.Or(
			a.checkSpelling(r.Context(), append(queuesettings.Targets(requested.Queue()), req.Name), nil),
			checkKind(cfg),
			a.checkDeadLetterQueue(req.Name, cfg),
			a.requireDeadLetterQueue(req.Name, settings.QueueConfig{}, cfg),
		)
	}
	if err != nil {
		return adminapi.Queue{}, err
	}
	q, created, err := a.client.Declare(r.Context(), req.Name, cfg)
	if err != nil {
		return adminapi.Queue{}, err
	}
	if !created {
		if cond.given {
			return adminapi.Queue{}, cond.errExists()
		}
		if found := requested.Differences(q.Config, cfg); len(found) > 0 {
			return adminapi.Queue{}, fmt.Errorf("%w: %s: %s", core.ErrQueueExists, req.Name, strings.Join(found, "; "))
		}
	}
	queue, err := a.describeQueue(r.Context(), req.Name)
	if !created {
		callerOf(r).alternative = queue
	}
	return queue, err
}

func (a *backend) getQueue(r *http.Request) (adminapi.Queue, error) {
	withRemoval, err := queryFlag(r, "removal")
	if err != nil {
		return adminapi.Queue{}, err
	}
	queue, err := a.describeQueue(r.Context(), r.PathValue("queue"))
	if err == nil {
		queue.DeadLetterSources, err = a.client.Sources(r.Context(), queue.Name, "", maxListedSources)
	}
	if err == nil && withRemoval {
		queue.Removal, err = a.queueRemoval(r.Context(), queue.Name)
	}
	return queue, err
}

func (a *backend) patchQueue(r *http.Request, b rawBody[adminapi.SettingsUpdate]) (adminapi.Queue, error) {
	name := r.PathValue("queue")
	cond, err := parseCondition(r, "queue", name)
	if err != nil {
		return adminapi.Queue{}, err
	}
	// Check the JSON syntax first, because an error from decode tells the client where the problem is. The decoded
	// value is not used.
	if err := decode(b, new(jsontext.Value)); err != nil {
		return adminapi.Queue{}, err
	}
	patch, err := parseSettings(b)
	if err != nil {
		return adminapi.Queue{}, err
	}
	edit := func(c *settings.QueueConfig) error {
		if err := patch.Apply(c, a.setAttributes); err != nil {
			return err
		}
		if !c.Shards.IsZero() && a.client.ReservedQueue(name) {
			return fmt.Errorf("%w: shards cannot be set on an internal queue, which is always on shard 0",
				core.ErrInvalidConfig)
		}
		return checkKind(*c)
	}
	// Some checks depend on what changes, so first apply the request to a copy of the configuration.
	q, err := a.client.Queue(r.Context(), name)
	if err != nil {
		return adminapi.Queue{}, cond.missingAsChanged(err, core.ErrNoQueue)
	}
	stored := queuesettings.Targets(queuesettings.Effective(q.Config).Queue())
	if err := a.checkSpelling(r.Context(), queuesettings.Targets(patch.Queue()), stored); err != nil {
		return adminapi.Queue{}, err
	}
	cfg := q.Config
	err = edit(&cfg)
	if err = cmp.Or(a.checkInternalSettings(q, &cfg), err, a.requireDeadLetterQueue(name, q.Config, cfg)); err != nil {
		return adminapi.Queue{}, err
	}
	if cfg.Redelivery.DeadLetterQueue != q.Config.Redelivery.DeadLetterQueue {
		if err := a.checkDeadLetterQueue(name, cfg); err != nil {
			return adminapi.Queue{}, err
		}
	}
	if _, err := cond.client(a.client).Configure(r.Context(), name, edit); err != nil {
		return adminapi.Queue{}, cond.missingAsChanged(err, core.ErrNoQueue)
	}
	return a.describeQueue(r.Context(), name)
}

// checkDeadLetterQueue checks that the engine can create the dead-letter queue of the named queue when it is needed.
func (a *backend) checkDeadLetterQueue(name string, cfg settings.QueueConfig) error {
	target := cfg.Redelivery.DeadLetterQueue
	if target == "" {
		return nil
	}
	if err := configs.CheckDeadLetterName(target, name); err != nil {
		return fmt.Errorf("%w: %w", core.ErrDeadLetterQueue, err)
	}
	if a.client.ReservedQueue(settings.DeadLetterName(target, name)) {
		return fmt.Errorf("%w: the name %s is reserved for internal queues", core.ErrDeadLetterQueue, target)
	}
	return nil
}

// requireDeadLetterQueue refuses a change that turns on a dead-letter setting, if neither the queue nor a policy names a
// dead-letter queue. Unchanged values pass, so that a queue's settings can always be written back.
func (a *backend) requireDeadLetterQueue(name string, before, after settings.QueueConfig) error {
	var setting string
	switch was, is := before.Redelivery, after.Redelivery; {
	case is.MaxReceives != 0 && is.MaxReceives != was.MaxReceives:
		setting = "max_receives"
	case is.MaxReceives != 0 && was.DeadLetterQueue != "": // the limit must not outlive the queue
		setting = "max_receives"
	case after.ExpiredToDLQ && !before.ExpiredToDLQ:
		setting = "expired"
	case is.PersistentOnly && !was.PersistentOnly:
		setting = "persistent_only"
	}
	if setting == "" ||
		after.Redelivery.DeadLetterQueue != "" ||
		a.engine.WithPolicies(name, after).Redelivery.DeadLetterQueue != "" {
		return nil
	}
	if err := after.Validate(name); err != nil {
		return err
	}
	return fmt.Errorf("%w: dead_letter.%s requires dead_letter.queue, on the queue or in a policy",
		core.ErrInvalidConfig, setting)
}

// deleteQueue deletes a queue. If the queue is the internal queue of a persistent session or durable subscription,
// deleteQueue deletes that whole session or subscription.
func (a *backend) deleteQueue(r *http.Request) (adminapi.None, error) {
	name := r.PathValue("queue")
	cond, err := parseCondition(r, "queue", name)
	if err != nil {
		return nil, err
	}
	if err := a.checkRemoval(r, name); err != nil {
		return nil, cond.missingAsChanged(err, core.ErrNoQueue)
	}
	client := cond.client(a.clientFor(r))
	switch ifEmpty, err := queryFlag(r, "if_empty"); {
	case err != nil:
		return nil, err
	case r.URL.Query().Has("if_empty") && r.URL.Query().Get("if_empty") == "":
		return nil, fmt.Errorf("%w: if_empty needs the value true or false", errBadRequest)
	case ifEmpty && a.client.ReservedQueue(name):
		return nil, fmt.Errorf("%w: %s is an internal queue, "+
			"which cannot be deleted on condition that it is empty; see 'broker session rm'", errBadRequest, name)
	case ifEmpty:
		return nil, cond.missingAsChanged(client.DeleteIf(r.Context(), name, core.IfEmpty), core.ErrNoQueue)
	case cond.given && a.client.ReservedQueue(name):
		return nil, fmt.Errorf("%w: %s is an internal queue, which its plugin deletes; omit if_version",
			errBadRequest, name)
	case a.client.ReservedQueue(name):
		if err := a.sessions.deleteByID(r.Context(), name); !errors.Is(err, plugins.ErrNoSession) {
			return nil, err
		}
	}
	return nil, cond.missingAsChanged(client.Delete(r.Context(), name), core.ErrNoQueue)
}

func (a *backend) purgeQueue(r *http.Request) (adminapi.None, error) {
	switch history, err := queryHistory(r); {
	case err != nil:
		return nil, err
	case history:
		return nil, a.clientFor(r).PurgeHistory(r.Context(), r.PathValue("queue"))
	}
	return nil, a.clientFor(r).Purge(r.Context(), r.PathValue("queue"))
}

func apiQueue(q core.Queue) adminapi.Queue {
	out := adminapi.Queue{
		Name:       q.Name,
		Kind:       enumName(q.Config.Kind, kindNames),
		CreatedAt:  fromMillis(q.CreatedAt),
		ModifiedAt: fromMillis(q.ModifiedAt),
		Version:    queueVersion(q),
		PausedAt:   fromMillis(q.Config.PausedAt),
		Settings:   queuesettings.Own(q.Config),
		Effective:  queuesettings.Effective(q.Config),
		Origins:    queuesettings.Origins(q.Config),
	}
	out.Policies = make(map[string]string, len(q.Config.Inherited))
	for _, s := range q.Config.Inherited {
		out.Policies[s.Key] = s.PolicyName
	}
	if !q.Placement.HomeOnly() {
		out.Placement = &adminapi.Placement{Sends: q.Placement.Sends, Partitions: q.Placement.Partitions}
	}
	return out
}

// parseSettings decodes the queue settings in a request.
func parseSettings(b []byte) (adminapi.Settings, error) {
	s, err := queuesettings.ParseRequest(b)
	if err != nil && !errors.Is(err, core.ErrInvalidConfig) {
		err = fmt.Errorf("%w: %w", errBadRequest, err)
	}
	return s, err
}

// checkKind enforces rules that the engine does not check itself:
//   - Memory queues cannot be configured.
//   - Only FIFO queues may have deduplication settings.
//   - FIFO queues always record deliveries synchronously.
func checkKind(c settings.QueueConfig) error {
	switch {
	case c.Kind == settings.KindMemory:
		return fmt.Errorf("%w: a memory queue belongs to a session and cannot be changed", core.ErrInvalidConfig)
	case c.Kind == settings.KindFIFO && c.DeliveryRecords != settings.DeliveryRecordsSync:
		return fmt.Errorf("%w: delivery_records must be sync for a FIFO queue", core.ErrInvalidConfig)
	case c.Kind != settings.KindFIFO && (c.ContentDedup || c.DedupScope != settings.DedupQueue):
		return fmt.Errorf("%w: content_dedup and dedup_scope require a FIFO queue", core.ErrInvalidConfig)
	}
	return nil
}

// describeQueues returns the settings and statistics of the named queues, skipping those that do not exist. The
// statistics cover all shards that respond.
func (a *backend) describeQueues(ctx context.Context, names ...string) ([]adminapi.Queue, error) {
	var remote map[int][]core.QueueReport
	if a.shards != nil && len(names) > 0 {
		remote = a.shards.Reports(ctx, names)
	}

	queues := make([]adminapi.Queue, 0, len(names))
	for i, name := range names {
		q, err := a.client.Queue(ctx, name)
		var own core.QueueReport
		if err == nil {
			own, err = a.engine.Catalog().Report(ctx, name)
		}
		if errors.Is(err, core.ErrNoQueue) {
			continue
		}
		if err != nil {
			return nil, err
		}

		sum := own
		for _, reports := range remote {
			sum.Add(reports[i])
		}
		out := apiQueue(q)
		if a.declared != nil {
			markDeclared(&out, a.declared.LookUp(name), q.Config)
		}
		out.Consumers = sum.Consumers
		out.Polling = sum.Polling
		out.Stats = apiStats(sum)
		if h := sum.History; hasHistory(&q.Config, h) {
			out.History = &adminapi.HistoryStats{Entries: h.Entries, Bytes: h.Bytes, Oldest: fromMillis(h.OldestAt)}
		}
		out.Internal = a.client.ReservedQueue(name)

		// A partition has no counts if its shard is suspended or did not respond.
		var counts []adminapi.PartitionCounts
		for _, shard := range q.Placement.Partitions {
			if shard == a.engine.Shard() && !a.suspended() {
				counts = append(counts, partitionCounts(shard, own))
			} else if reports := remote[shard]; reports != nil {
				counts = append(counts, partitionCounts(shard, reports[i]))
			}
		}
		out.Stats.Partial = len(counts) < len(q.Placement.Partitions)
		if out.Placement != nil {
			out.Placement.Counts = counts
		}
		queues = append(queues, out)
	}
	return queues, nil
}

// describeQueue is like describeQueues for one queue, which must exist.
func (a *backend) describeQueue(ctx context.Context, name string) (adminapi.Queue, error) {
	queues, err := a.describeQueues(ctx, name)
	if err != nil {
		return adminapi.Queue{}, err
	}
	if len(queues) == 0 {
		return adminapi.Queue{}, core.ErrNoQueue
	}
	q := queues[0]
	q.Warning = strings.Join(queuesettings.SpellingHints("queue "+name, name, q.Effective.Queue()), "; ")
	return q, nil
}

// hasHistory reports whether a queue keeps a history, or still has entries from when it did.
func hasHistory(c *settings.QueueConfig, h core.HistoryStats) bool {
	return c.History > 0 || h.Entries > 0
}

func apiStats(r core.QueueReport) adminapi.Stats {
	s := r.Stats
	c := r.Counters
	return adminapi.Stats{
		Messages: s.Messages, Ready: s.Ready - r.Blocked, Blocked: r.Blocked, InFlight: s.InFlight, Delayed: s.Delayed,
		Bytes: s.Bytes, Oldest: fromMillis(s.OldestAt), Waiters: s.Waiters, Enqueued: s.Enqueued, Backoff: s.Backoff,
		Published: c.Published, Delivered: c.Delivered, Redelivered: c.Redelivered,
		Acknowledged: c.Acknowledged, DeadLettered: c.DeadLettered, Expired: c.Expired,
		InRate: apiRate(r.Rates.In, r.Rates.InUnknown), OutRate: apiRate(r.Rates.Out, r.Rates.OutUnknown),
	}
}

func apiRate(perSecond float64, unknown bool) *float64 {
	if unknown && perSecond == 0 { // otherwise another shard has measured the traffic
		return nil
	}
	return new(math.Round(perSecond*100) / 100)
}

func partitionCounts(shard int, r core.QueueReport) adminapi.PartitionCounts {
	s := apiStats(r)
	return adminapi.PartitionCounts{
		Shard:    shard,
		Messages: s.Messages,
		Ready:    s.Ready,
		Blocked:  s.Blocked,
		InFlight: s.InFlight,
		Delayed:  s.Delayed,
	}
}
