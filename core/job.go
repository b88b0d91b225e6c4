package core

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// Job is a schedule that a client has created, or a delayed message with Message.Job that is not due yet.
type Job struct {
	Schedule         // its Name is the job ID; a message that does not repeat has only that and a destination
	Message  Message // its Delay is the time between storing the message and its next run
}

// JobRange selects the jobs whose next run is between two times, inclusively. Both are in Unix milliseconds.
type JobRange struct{ Start, End int64 }

// AllJobs returns the range that selects every job.
func AllJobs() JobRange { return JobRange{Start: math.MinInt64, End: math.MaxInt64} }

func (r JobRange) includes(e *Engine, j *jobEntry) bool {
	offset, _ := e.clock.Offset()
	due := j.due() - offset - e.clock.Advanced()
	return due >= r.Start && due <= r.End
}

// maxSortedJobs is how many jobs VisitJobs sorts in memory. For more, it reads the index several times.
const maxSortedJobs = 1 << 14

var (
	// These errors do not name the destination, which may belong to another user.
	errJobsElsewhere = fmt.Errorf("%w: other shards hold delayed messages, which cannot be listed or removed as jobs",
		ErrCrossShard)
	errForeignJob = fmt.Errorf("%w: removing another user's job needs the write permission on its destination",
		ErrForbidden)
	errNamedJob = fmt.Errorf("%w: the job is a named schedule; an operator can remove it with 'broker schedule rm'",
		ErrInvalidArgument)
	errUnattributedJobs = fmt.Errorf("%w: your jobs were removed, but others remain whose sender is unknown, because they "+
		"were imported or stored by an earlier release; remove those by their IDs", ErrInvalidArgument)
)

// RemoveJob removes the jobs that have the given ID or JMSMessageID, and waits until that is durable. If the client's user has
// none, it removes those of other users, for which it needs the write permission on their destinations.
//
// A job that has run or has never existed is no error. RemoveJob fails with ErrInvalidArgument for an operator's schedule,
// and with ErrCrossShard if the job may be on another shard.
func (c *Client) RemoveJob(ctx context.Context, id string) error {
	e := c.engine
	jobs, err := c.beginJobAction(ctx)
	if err != nil {
		return err
	}
	id = message.NormalizeJobID([]byte(id))
	remove := func() (bool, error) {
		delayed, schedules := delayedPrefix(id), schedulePrefix(id)
		if found, err := c.removeJobs(ctx, delayed, schedules, c.ownsJob); found || err != nil {
			return found, err
		}
		return c.removeJobs(ctx, delayed, schedules, func(*jobEntry) bool { return true })
	}
	if found, err := remove(); found || err != nil {
		return err
	}
	if err := jobs.backfill(ctx); err != nil {
		return err
	}
	id = e.schedules.resolveAlias(id)
	if found, err := remove(); found || err != nil {
		return err
	}
	if _, err := e.schedules.Named(ctx, id); !errors.Is(err, ErrNoSchedule) {
		return cmp.Or(err, errNamedJob)
	}
	return jobs.checkOtherShards(ctx, func(string) bool { return true })
}

// RemoveJobs removes the jobs of the client's user within a range, and waits until that is durable. It then fails if the user
// may have further jobs that it cannot reach.
func (c *Client) RemoveJobs(ctx context.Context, r JobRange) error {
	e := c.engine
	jobs, err := c.beginJobAction(ctx)
	if err != nil {
		return err
	}
	if err := jobs.backfill(ctx); err != nil {
		return err
	}
	mayWrite := func(queue string) bool { return c.checkQueue(access.Write, queue) == nil }
	var incomplete error
	_, err = c.removeJobs(ctx, delayedRecordPrefix, scheduleRecordPrefix, func(j *jobEntry) bool {
		if !r.includes(e, j) {
			return false
		}
		if j.unattributed && incomplete == nil && mayWrite(j.holder) {
			if s, err := jobs.pending(j); s != nil || err != nil {
				incomplete = errUnattributedJobs
			}
		}
		return c.ownsJob(j)
	})
	if err := cmp.Or(err, incomplete); err != nil {
		return err
	}
	return jobs.checkOtherShards(ctx, mayWrite)
}

// VisitJobs visits the jobs within a range whose destinations the client may read, in the order of their next runs. It
// returns the first error of visit. If another shard may hold such a job, it visits none and fails with ErrCrossShard.
func (c *Client) VisitJobs(ctx context.Context, r JobRange, visit func(Job) error) error {
	e := c.engine
	jobs, err := c.beginJobAction(ctx)
	if err != nil {
		return err
	}
	mayRead := func(queue string) bool { return Target{Queue: queue}.ReadableBy(c) }
	if err := jobs.checkOtherShards(ctx, mayRead); err != nil {
		return err
	}
	if err := jobs.backfill(ctx); err != nil {
		return err
	}
	selects := func(j *jobEntry) bool { return r.includes(e, j) && c.seesJob(j) }
	for after := new(jobEntry); ; {
		page, err := jobs.earliest(ctx, after, selects)
		for i := 0; i < len(page) && err == nil; i++ {
			err = jobs.visit(ctx, page[i], visit)
		}
		if err != nil || len(page) < maxSortedJobs {
			return err
		}
		after = page[len(page)-1]
	}
}

func (c *Client) ownsJob(j *jobEntry) bool { return !j.unattributed && j.user == c.principal.Name }

// seesJob reports whether c may list a job. The names of temporary and internal destinations are secrets.
func (c *Client) seesJob(j *jobEntry) bool {
	if j.holder == namedScheduleQueue {
		return false
	}
	to := j.target()
	if c.ReservedQueue(to.Queue) || strings.HasPrefix(to.Topic, replyTopicPrefix) {
		return c.ownsJob(j)
	}
	return to.ReadableBy(c)
}

// removeJobs removes the selected jobs, and reports whether any was pending. It looks among the records of delayed messages
// and of schedules that have the respective prefix.
func (c *Client) removeJobs(ctx context.Context, delayed, schedules string, selects func(*jobEntry) bool) (bool, error) {
	e := c.engine
	r := jobRemoval{client: c, tx: e.broker.Begin()}
	flush := func() error { return r.flush(ctx) }
	removeSelected := func(j *jobEntry) error {
		if !selects(j) {
			return nil
		}
		return r.add(ctx, j)
	}
	scheduleQueues := map[string]bool{}
	err := e.jobs.walk(ctx, delayed, removeSelected)
	if err == nil {
		err = e.jobs.walk(ctx, schedules, func(j *jobEntry) error {
			if j.holder != namedScheduleQueue && selects(j) {
				scheduleQueues[j.holder] = true
			}
			return nil
		})
	}
	// Each run of a schedule replaces its record, so read those again while none can run.
	for holder := range scheduleQueues {
		if err == nil {
			err = e.jobs.walkPaused(ctx, holder, schedules, removeSelected, flush)
		}
	}
	if err == nil {
		err = flush()
	}
	if err == nil {
		err = e.readBarrier(ctx)
	}
	return r.found, cmp.Or(err, r.refusal)
}

// jobRemoval deletes the messages and records of jobs in batches.
type jobRemoval struct {
	client  *Client
	tx      *Tx
	found   bool  // a job was pending
	refusal error // set if the client may not remove one of them
}

// add removes a job if that is pending, and if the client may.
func (r *jobRemoval) add(ctx context.Context, j *jobEntry) error {
	c := r.client
	e := c.engine
	s, err := e.jobs.pending(j)
	if s == nil || err != nil {
		return err
	}
	r.found = true
	if !c.ownsJob(j) && c.Authorize(j.target().writePermission()) != nil {
		r.refusal = errForeignJob
		return nil
	}
	if holdsSchedules(j.holder) {
		schedule, _, _ := decodeSchedule(s)
		e.schedules.noteRun(j.holder, &schedule, nil)
	}
	if err := j.deleteIn(r.tx); err != nil || len(r.tx.ops) < schedulerBatch {
		return err
	}
	return r.flush(ctx)
}

// deleteIn makes a transaction delete a pending job and its record. The job must be durable before the commit. The store
// shows it earlier, but its queue would then ignore the deletion, and only the record would be deleted.
func (j *jobEntry) deleteIn(tx *Tx) error {
	holder, err := tx.client.engine.queueRecord(j.holder)
	if errors.Is(err, ErrNoQueue) {
		return nil
	} else if err != nil {
		return err
	}
	receipt := Receipt{Queue: holder.ID, Ref: j.ref}
	if isSchedulerQueue(j.holder) {
		receipt.Receives = math.MaxUint32 // newer than the scheduler's own receipt, if it is retrying the job
	}
	deletion := Settlement{Receipt: receipt, Action: SettleDelete, Cause: "the job was removed"}
	if err := tx.Settle(j.holder, deletion); err != nil {
		return err
	}
	return j.dropIn(tx)
}

// flush commits the batch, without waiting until that is durable.
func (r *jobRemoval) flush(ctx context.Context) error {
	if len(r.tx.ops) == 0 {
		return nil
	}
	if err := r.client.engine.readBarrier(ctx); err != nil { // see jobEntry.deleteIn
		return err
	}
	_, _, err := r.tx.commit(nil)
	r.tx = r.tx.client.Begin()
	return err
}

func (t Target) writePermission() Permission {
	if t.Topic != "" {
		return OnTopic(access.Write, t.Topic)
	}
	return OnQueue(access.Write, t.Queue)
}

// beginJobAction returns the index once it has the jobs that were sent before. The caller authorizes each job that it finds.
func (c *Client) beginJobAction(ctx context.Context) (*jobIndex, error) {
	jobs, err := c.unchecked().jobs()
	if err != nil {
		return nil, err
	}
	if err := c.engine.suspended(); err != nil {
		return nil, err
	}
	return jobs, c.engine.readBarrier(ctx)
}

// walkPaused is like walk for the schedules in one queue, none of which runs until finish has returned.
func (x *jobIndex) walkPaused(
	ctx context.Context, holder, prefix string, visit func(*jobEntry) error, finish func() error,
) error {
	err := x.engine.scheduler.pausedAndStored(ctx, holder, func() error {
		err := x.walk(ctx, prefix, func(j *jobEntry) error {
			if j.holder != holder {
				return nil
			}
			return visit(j)
		})
		if err != nil {
			return err
		}
		return finish()
	})
	if errors.Is(err, ErrNoQueue) {
		return nil
	}
	return err
}

// earliest returns, in order, the first maxSortedJobs selected records that follow the given one.
func (x *jobIndex) earliest(ctx context.Context, after *jobEntry, selects func(*jobEntry) bool) ([]*jobEntry, error) {
	compare := func(a, b *jobEntry) int {
		return cmp.Or(cmp.Compare(a.due(), b.due()), cmp.Compare(a.ref.Seq, b.ref.Seq))
	}
	var page []*jobEntry
	trim := func() {
		slices.SortFunc(page, compare)
		page = page[:min(len(page), maxSortedJobs)]
	}
	err := x.walk(ctx, jobRecordPrefix, func(j *jobEntry) error {
		if compare(j, after) > 0 && selects(j) {
			page = append(page, j)
		}
		if len(page) == 2*maxSortedJobs {
			trim()
		}
		return nil
	})
	trim()
	return page, err
}

// visit calls f with the job of a record, if that is pending.
func (x *jobIndex) visit(ctx context.Context, j *jobEntry, f func(Job) error) error {
	s, err := x.pending(j)
	if s == nil && err == nil && holdsSchedules(j.holder) { // a run may have replaced the record
		err = x.walkPaused(ctx, j.holder, schedulePrefix(j.id), func(next *jobEntry) (err error) {
			if s == nil && next.ref.Seq > j.ref.Seq && next.target() == j.target() {
				if s, err = x.pending(next); s != nil {
					j = next
				}
			}
			return err
		}, func() error { return nil })
	}
	if s == nil || err != nil {
		return err
	}
	if found, err := x.engine.readBody(s); !found {
		return err
	}
	to := j.target()
	job := Job{Schedule: Schedule{Name: j.id, Queue: to.Queue, Topic: to.Topic}, Message: republished(s)}
	if holdsSchedules(j.holder) {
		schedule, m, _ := decodeSchedule(s)
		job = Job{Schedule: schedule.Schedule, Message: m}
	} else if isSchedulerQueue(j.holder) {
		job.Message = x.engine.scheduler.decodeDelayedPublish(s).Messages[0]
	}
	job.Message.Delay = time.Duration(j.due()-s.EnqueuedAt) * time.Millisecond
	return f(job)
}

// checkOtherShards returns an error if another shard holds delayed messages of a queue that matters to the caller.
func (x *jobIndex) checkOtherShards(ctx context.Context, matters func(queue string) bool) error {
	e := x.engine
	router := e.currentRouter()
	if router == nil {
		return nil
	}
	var remote []string
	err := e.store.Names("", "", func(name string, _ QID) bool {
		if e.names.reservedQueue(name) {
			return true
		}
		rec, _, err := e.Catalog().stored(name)
		if err != nil || rec.Config.Kind == settings.KindFIFO { // a FIFO queue takes no delayed message
			return true
		}
		if !slices.Equal(e.placement(rec).Partitions, []int{HomeShard}) && matters(name) {
			remote = append(remote, name)
		}
		return true
	})
	if err != nil {
		return err
	}
	for _, name := range remote {
		here, err := e.stats(name)
		var all QueueStats
		if err == nil {
			all, err = router.Stats(ctx, e.broker, name)
		}
		switch {
		case errors.Is(err, ErrNoQueue):
		case err != nil, all.Delayed > here.Delayed:
			return errJobsElsewhere
		}
	}
	return nil
}
