package router

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/core/settings"
)

type cancelMoveCall struct {
	Source string
	ID     core.Seq
}

type runMoveCall struct {
	Source queueRef
	Task   core.MoveTask
	// Elapsed is the task's age in milliseconds. A share measures from there, because the shards' clocks differ.
	Elapsed int64

	started bool // the share is known to be running; not sent
}

// movePrefix starts the name of the record that stores a moveRecord.
const movePrefix = "shards/moves/"

// moveCallTimeout is how long the home shard waits for the progress of a partition before it skips that partition.
const moveCallTimeout = time.Second

// moveRecord is a move task whose source queue has partitions on other shards. Each partition runs an ordinary task
// with the same ID, called its share, so every message moves within its shard.
type moveRecord struct {
	ID        core.Seq         `json:"id"`
	UID       core.QID         `json:"uid"` // of the source queue
	Options   core.MoveOptions `json:"options"`
	StartedAt int64            `json:"started_at"`
	Canceled  bool             `json:"canceled,omitzero"`
	Shares    []moveShare      `json:"shares"`
}

// moveShare is the last known progress of a task on one shard.
type moveShare struct {
	Shard    int               `json:"shard"`
	Started  bool              `json:"started,omitzero"`
	State    core.MoveState    `json:"state"`
	Failure  core.MoveFailure  `json:"failure,omitzero"`
	Progress core.MoveProgress `json:"progress"`
}

func movesOf(uid core.QID) string { return fmt.Sprintf("%s%016x/", movePrefix, uint64(uid)) }

func moveKey(uid core.QID, id core.Seq) string {
	return fmt.Sprintf("%s%016x", movesOf(uid), uint64(id))
}

func (m *moveRecord) key() string { return moveKey(m.UID, m.ID) }

// active reports whether any share is unfinished.
func (m *moveRecord) active() bool {
	return slices.ContainsFunc(m.Shares, func(s moveShare) bool { return s.State.Active() })
}

// redactIfFinished forgets the filter's values once no share needs them. It reports whether m has changed.
func (m *moveRecord) redactIfFinished() bool { return !m.active() && m.Options.Filter.Redact() }

// task sums the shares.
func (m *moveRecord) task() core.MoveTask {
	t := core.MoveTask{ID: m.ID, MoveOptions: m.Options, StartedAt: m.StartedAt}
	var failure core.MoveFailure
	for _, s := range m.Shares {
		t.Add(s.Progress)
		failure = cmp.Or(failure, s.Failure)
	}
	switch active := m.active(); {
	case active && m.Canceled:
		t.State = core.MoveCancelling
	case active:
		t.State = core.MoveRunning
	case m.Canceled:
		t.State = core.MoveCancelled
	case failure != core.MoveFailureNone:
		t.State = core.MoveFailed
		t.Failure = failure
	default:
		t.State = core.MoveCompleted
	}
	return t
}

// parallel returns how many shares may run at once. A share moves at least one message per second, so the shares take
// turns if the task's rate is lower than their number. With a limit, each share needs to know what the others have left.
func (m *moveRecord) parallel() int {
	if m.Options.Limit > 0 {
		return 1
	}
	return min(cmp.Or(m.Options.Rate, len(m.Shares)), len(m.Shares))
}

// due returns the indexes of the shares that should be running or stopping now.
func (m *moveRecord) due() (indexes []int) {
	for i, s := range m.Shares {
		if s.State.Active() && (m.Canceled || len(indexes) < m.parallel()) {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// rateOf returns the rate of the share with the given index.
func (m *moveRecord) rateOf(i int) int {
	if n := m.parallel(); m.Options.Rate > 0 {
		return (m.Options.Rate + i%n) / n // the quotients add up to the rate
	}
	return 0
}

// mover implements the move tasks of core.Router. The home shard stores each task, and keeps asking the
// partitions to run their shares until all have finished.
type mover struct {
	router *Router
	added  signal // a key has been added to active

	mu     sync.Mutex          // held from reading a record until its change is durable
	active map[string]struct{} // keys of the unfinished tasks
}

// StartMove implements core.Router.
func (v *mover) StartMove(ctx context.Context, c *core.Client, o core.MoveOptions) (core.MoveTask, error) {
	r := v.router
	if !r.isHome() {
		return startMoveMethod.call(ctx, r, core.HomeShard, c, o)
	}
	task, m, err := v.create(ctx, c.Local(), o)
	if err != nil || m == nil {
		return task, err
	}
	defer v.added.broadcast()
	// Start the shares now, so that the result has the number of messages to move. After an error, mover.run retries.
	if started, err := v.advance(ctx, m.key()); err == nil && started != nil {
		task.ToMove = started.task().ToMove
		task.ToExamine = started.task().ToExamine
	}
	return task, nil
}

// create stores a new task. The record is nil with o.CheckOnly, or if the source is only on the home shard, whose engine
// then runs the task.
func (v *mover) create(
	ctx context.Context, c *core.Client, o core.MoveOptions,
) (task core.MoveTask, m *moveRecord, err error) {
	r := v.router
	if err := r.Suspended(); err != nil {
		return task, nil, err
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if task, err = core.PartitionOf(c, o.Source).PrepareMove(o); err != nil {
		return task, nil, err
	}
	source, err := r.entries.Describe(o.Source)
	if err == nil && o.Destination != "" {
		err = v.checkDestination(&source, o.Destination)
	}
	if err == nil {
		err = v.checkVersions(&source, &o)
	}
	if err != nil || o.CheckOnly {
		return task, nil, err
	}
	route, err := r.entries.Route(o.Source)
	if err != nil {
		return task, nil, err
	}
	earlier, err := v.list(ctx, movesOf(route.UID))
	switch {
	case err != nil:
		return task, nil, err
	case slices.ContainsFunc(earlier, func(m *moveRecord) bool { return m.active() && m.Options.Delete == o.Delete }):
		return task, nil, core.ErrMoveActive
	case source.Placement.HomeOnly():
		task, err = c.StartMove(ctx, o)
		return task, nil, err
	case len(v.active) >= core.MaxMoveTasks:
		return task, nil, core.ErrTooManyMoves
	}
	m = &moveRecord{ID: task.ID, UID: route.UID, Options: task.MoveOptions, StartedAt: task.StartedAt}
	for _, shard := range source.Placement.Partitions {
		m.Shares = append(m.Shares, moveShare{Shard: shard})
	}
	excess := max(0, len(earlier)+1-core.MoveTasksKept)
	if err := v.drop(slices.DeleteFunc(earlier, (*moveRecord).active)[:excess]); err != nil {
		return task, nil, err
	}
	c.Audit(audit.Changed, "task.start", o.Source)
	v.active[m.key()] = struct{}{}
	return task, m, r.putRecord(context.WithoutCancel(ctx), m.key(), m)
}

// checkVersions refuses a task that one of the source's shards could run only after its upgrade. The share of a shard that
// is down now waits for that instead.
func (v *mover) checkVersions(source *core.Queue, o *core.MoveOptions) error {
	for shard, p := range v.router.peers.all() {
		k := p.current.Load()
		if k == nil || source.Placement.HomeOnly() || !slices.Contains(source.Placement.Partitions, shard) {
			continue
		}
		if err := k.checkUnderstood(o); err != nil {
			return err
		}
	}
	return nil
}

// checkDestination returns an error unless the source can pass messages to the named queue.
func (v *mover) checkDestination(source *core.Queue, name string) error {
	target, err := v.router.entries.Describe(name)
	if err == core.ErrNoQueue {
		return core.ErrMoveTarget
	}
	if err != nil {
		return err
	}
	if source.Config.Kind == settings.KindFIFO || v.router.broker.ReservedQueue(name) {
		return checkTarget(source, source.Placement.Partitions, &target)
	}
	// A shard that takes no sends, such as a draining one, cannot be added to the destination's settings. The destination
	// gets a partition there when the messages arrive; see catalog.Stranded.
	return checkTarget(source, source.Placement.Sends, &target)
}

// CancelMove implements core.Router.
func (v *mover) CancelMove(ctx context.Context, c *core.Client, source string, id core.Seq) (int64, error) {
	r := v.router
	if !r.isHome() {
		return cancelMoveMethod.call(ctx, r, core.HomeShard, c, cancelMoveCall{source, id})
	}
	if c.ReservedQueue(source) {
		return c.Local().CancelMove(ctx, source, id)
	}
	if err := c.Authorize(core.OnQueue(access.Manage, source)); err != nil {
		return 0, err
	}
	route, err := r.entries.Route(source)
	if err != nil {
		return 0, err
	}
	running := false
	m, err := v.update(ctx, moveKey(route.UID, id), func(m *moveRecord) bool {
		if running = m.active() && !m.Canceled; running {
			m.Canceled = true
		}
		return running
	})
	switch {
	case err != nil:
		return 0, err
	case m == nil:
		return c.Local().CancelMove(ctx, source, id)
	case !running:
		return 0, core.ErrNoMove
	}
	c.Audit(audit.Changed, "task.cancel", source)
	if stopped, err := v.advance(ctx, m.key()); err == nil && stopped != nil { // after an error, mover.run retries
		m = stopped
	}
	return m.task().Moved, nil
}

// MoveTasks implements core.Router. The counts of a running task lag by up to retryInterval.
func (v *mover) MoveTasks(ctx context.Context, c *core.Client, source string, limit int) ([]core.MoveTask, error) {
	r := v.router
	if !r.isHome() {
		return moveTasksMethod.query(ctx, r, core.HomeShard, c, pageCall{Key: source, Limit: limit})
	}
	// The engine has the tasks that began while the queue was only on this shard, and this shard's shares of the others.
	tasks, err := c.Local().MoveTasks(ctx, source, core.MoveTasksKept)
	if err != nil {
		return nil, err
	}
	route, err := r.entries.Route(source)
	if err != nil {
		return nil, err
	}
	records, err := v.list(ctx, movesOf(route.UID))
	for _, m := range records {
		tasks = append(slices.DeleteFunc(tasks, func(t core.MoveTask) bool { return t.ID == m.ID }), m.task())
	}
	slices.SortFunc(tasks, func(a, b core.MoveTask) int { return cmp.Compare(b.ID, a.ID) })
	return tasks[:min(max(limit, 0), len(tasks), core.MoveTasksKept)], err
}

// list returns the records whose keys have the prefix. The tasks of one source are listed oldest first.
func (v *mover) list(ctx context.Context, prefix string) (records []*moveRecord, err error) {
	var bad error
	err = v.router.broker.Records(ctx, prefix, "", func(_ string, value []byte) bool {
		m := new(moveRecord)
		if bad = json.Unmarshal(value, m); bad == nil {
			records = append(records, m)
		}
		return bad == nil
	})
	return records, cmp.Or(err, bad)
}

// update reads a record, and stores it again if edit returns true. The result is nil if the record does not exist.
func (v *mover) update(ctx context.Context, key string, edit func(*moveRecord) bool) (*moveRecord, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	records, err := v.list(ctx, key)
	if err != nil {
		return nil, err
	}
	if len(records) == 0 {
		delete(v.active, key)
		return nil, nil
	}
	m := records[0]
	edited := edit(m)
	if m.redactIfFinished() || edited {
		err = v.router.putRecord(ctx, key, m)
	}
	if err == nil && !m.active() {
		delete(v.active, key)
	}
	return m, err
}

// drop deletes records without waiting for the commit. The caller holds v.mu.
func (v *mover) drop(records []*moveRecord) error {
	for _, m := range records {
		tx := v.router.broker.Begin()
		if err := tx.DropRecord(m.key()); err != nil {
			return err
		}
		if err := tx.CommitAsync(func([]core.Published, error) {}); err != nil {
			return err
		}
		delete(v.active, m.key())
	}
	return nil
}

// review deletes the records with the given prefix whose source queue no longer exists, and resumes the unfinished tasks.
func (v *mover) review(ctx context.Context, prefix string) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	records, err := v.list(ctx, prefix)
	var obsolete []*moveRecord
	for _, m := range records {
		if v.sourceDeleted(m) {
			obsolete = append(obsolete, m)
		} else if m.active() {
			v.active[m.key()] = struct{}{}
		} else if m.redactIfFinished() { // an earlier release has finished the task
			err = errors.Join(err, v.router.putRecord(ctx, m.key(), m))
		}
	}
	dropErr := v.drop(obsolete) // even if the list is incomplete
	return cmp.Or(err, dropErr)
}

func (v *mover) sourceDeleted(m *moveRecord) bool {
	d, _, err := v.router.entries.Get(m.Options.Source)
	if err != nil {
		return err == core.ErrNoQueue
	}
	return d.UID != m.UID
}

// run advances the unfinished tasks until the router is closed. Only the home shard calls it.
func (v *mover) run() {
	r := v.router
	if err := v.review(r.ctx, movePrefix); err != nil && r.ctx.Err() == nil {
		r.log.Error("resuming move tasks failed", "error", err)
	}
	for r.sleep(r.ctx, retryInterval) {
		added := v.added.wait()
		v.mu.Lock()
		keys := slices.Collect(maps.Keys(v.active))
		v.mu.Unlock()
		if len(keys) == 0 {
			select {
			case <-added:
			case <-r.ctx.Done():
			}
		}
		_, errs := inParallel(keys, func(key string) (*moveRecord, error) { return v.advance(r.ctx, key) })
		if err := errors.Join(errs...); err != nil {
			r.log.Debug("advancing a move task failed; retrying", "error", err)
		}
	}
}

// advance starts, cancels or polls the shares of a task, and stores their progress. It skips unreachable shards. The
// result is nil if the task no longer exists.
func (v *mover) advance(ctx context.Context, key string) (*moveRecord, error) {
	m, err := v.update(ctx, key, func(*moveRecord) bool { return false })
	if err != nil || m == nil {
		return nil, err
	}
	if v.sourceDeleted(m) {
		return nil, v.review(ctx, key)
	}
	due := m.due()
	shares, errs := inParallel(due, func(i int) (moveShare, error) { return v.runShare(ctx, m, i) })
	return v.update(ctx, key, func(m *moveRecord) (changed bool) {
		for n, i := range due {
			// A concurrent call may already have stored a later state.
			old := m.Shares[i]
			s := shares[n]
			stale := s.Progress.Moved+s.Progress.Expired < old.Progress.Moved+old.Progress.Expired
			if errs[n] == nil && s != old && old.State.Active() && !stale {
				m.Shares[i] = s
				changed = true
			}
		}
		return changed
	})
}

// runShare asks a shard to run the share with the given index, and returns its progress.
func (v *mover) runShare(ctx context.Context, m *moveRecord, i int) (share moveShare, err error) {
	r := v.router
	share = m.Shares[i]
	task := m.task()
	task.Rate = m.rateOf(i)
	if task.Limit > 0 && !share.Started {
		task.Limit -= task.Moved + task.Expired
		if task.Limit <= 0 {
			share.State = core.MoveCompleted
			return share, nil
		}
	}
	switch shard := share.Shard; {
	case r.Suspended() != nil:
		err = r.Suspended()
	case shard == r.shard:
		task, err = core.PartitionOf(r.broker, task.Source).RunMove(ctx, task)
	case r.Reaches(shard) && (share.Started || r.peers.all()[shard].copier.has(task.Destination)):
		ctx, cancel := context.WithTimeout(ctx, moveCallTimeout)
		defer cancel()
		call := runMoveCall{queueRef{task.Source, m.UID}, task, r.options.Engine.Now() - m.StartedAt, share.Started}
		task, err = runMoveMethod.call(ctx, r, shard, r.broker, call)
	case r.shards.state(shard) == Retired: // the shard is empty, so nothing is left to move
		share.State = core.MoveCompleted
		return share, nil
	default:
		err = unavailable(shard)
	}
	return moveShare{share.Shard, true, task.State, task.Failure, task.MoveProgress}, err
}

func handleMoves(h handlers) {
	startMoveMethod.handleBlocking(h, func(
		ctx context.Context, s *inbound, c *core.Client, o core.MoveOptions,
	) (core.MoveTask, error) {
		return s.router.mover.StartMove(ctx, c, o)
	})
	cancelMoveMethod.handleBlocking(h, func(
		ctx context.Context, s *inbound, c *core.Client, in cancelMoveCall,
	) (int64, error) {
		return s.router.mover.CancelMove(ctx, c, in.Source, in.ID)
	})
	moveTasksMethod.handleBlocking(h, func(
		ctx context.Context, s *inbound, c *core.Client, in pageCall,
	) ([]core.MoveTask, error) {
		return s.router.mover.MoveTasks(ctx, c, in.Key, in.Limit)
	})
	runMoveMethod.handleBlocking(h, func(
		ctx context.Context, s *inbound, c *core.Client, in runMoveCall,
	) (core.MoveTask, error) {
		if _, err := s.route(in.Source); err != nil {
			return core.MoveTask{}, err
		}
		in.Task.StartedAt = s.router.options.Engine.Now() - in.Elapsed + 1 // either clock may have rounded down
		return core.PartitionOf(c, in.Source.Name).RunMove(ctx, in.Task)
	})
}
