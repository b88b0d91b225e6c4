package node

import (
	"context"
	"crypto/sha256"
	"encoding/json/v2"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/internal/fsync"
	"github.com/leasemq/broker/plugins"
)

// declarations holds the queues and bindings of one version of the configuration. It is immutable.
type declarations struct {
	groups   [][]configs.Queue // see targetsFirst
	byName   map[string]*queuesettings.Declaration
	bindings []configs.Binding
	version  declaredVersion
}

// declaredVersion identifies a version of the declarations.
type declaredVersion struct {
	Digest   string `json:"digest"`
	LoadedAt int64  `json:"loaded_at"` // when a node found that its declarations had changed, in Unix milliseconds
}

const (
	declaredVersionRecord = "config/queues" // the replicated record of the version that the cluster applied last
	declaredVersionFile   = "declared.json" // the file in which a cluster node keeps its own version
)

// declaredQueues makes the stored queues and bindings match the configuration. It never deletes anything.
type declaredQueues struct {
	log      *slog.Logger
	dir      string // the data directory of a cluster node; empty on a standalone node
	current  atomic.Pointer[declarations]
	term     atomic.Pointer[term] // the term that a reload applies to; set before the term has started
	problems problems
	// awaitsUpgrade is set if the latest apply had a setting refused with core.ErrUpgradePending.
	awaitsUpgrade atomic.Bool

	applying sync.Mutex
}

// newDeclarations returns the declarations of c, which must be valid.
func newDeclarations(c configs.Config, policy plugins.QueuePolicy) *declarations {
	next := &declarations{
		groups:   targetsFirst(c.Queues),
		byName:   map[string]*queuesettings.Declaration{},
		bindings: c.Topics.Bindings,
	}
	var entries []string
	for _, q := range c.Queues {
		next.byName[q.Name], _ = queuesettings.Declare(q, policy.SetAttributes) // checkQueues has reported any error
		entries = append(entries, fmt.Sprintln(q.Name, queuesettings.Declared(q)))
	}
	for _, b := range next.bindings {
		entries = append(entries, fmt.Sprintln(b))
	}
	slices.Sort(entries)
	next.version = declaredVersion{fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, entries))), time.Now().UnixMilli()}
	return next
}

// set replaces the declarations with those of c, which must be valid. It reports whether they have changed.
func (d *declaredQueues) set(c configs.Config, policy plugins.QueuePolicy) (edited bool) {
	next := newDeclarations(c, policy)
	if old := d.current.Load(); old != nil && old.version.Digest == next.version.Digest {
		return false
	}
	d.current.Store(next)
	d.saveVersion()
	return true
}

// openVersion gives unchanged declarations the age that they had before the node was restarted. A cluster node calls
// it once it has locked its data directory.
func (d *declaredQueues) openVersion(dir string) {
	d.dir = dir
	declared := *d.current.Load()
	var saved declaredVersion
	b, _ := os.ReadFile(filepath.Join(dir, declaredVersionFile)) // without the file, the declarations count as new
	if json.Unmarshal(b, &saved) != nil || saved.Digest != declared.version.Digest {
		d.saveVersion()
		return
	}
	declared.version = saved
	d.current.Store(&declared)
}

// saveVersion only logs a failure, because a node must be able to start on a full disk.
func (d *declaredQueues) saveVersion() {
	if d.dir == "" {
		return
	}
	b, err := json.Marshal(d.current.Load().version)
	if err = errors.Join(err, fsync.ReplaceFile(filepath.Join(d.dir, declaredVersionFile), b)); err != nil {
		d.log.Warn("cannot save the version of the declared queues", "error", err)
	}
}

// LookUp implements admin.DeclaredQueues.
func (d *declaredQueues) LookUp(name string) *queuesettings.Declaration {
	return d.current.Load().byName[name]
}

// apply creates and updates the declared queues and bindings, and describes what it changed. Failures that depend on
// the broker's state are recorded as problems instead of returned, so that they cannot prevent startup. See
// claimLatest for edited.
func (d *declaredQueues) apply(ctx context.Context, client *core.Client, edited bool) (changes []string, err error) {
	d.applying.Lock()
	defer d.applying.Unlock()
	d.problems.clear()
	d.awaitsUpgrade.Store(false)
	p := &provisioner{queues: d, declared: d.current.Load(), client: client}
	if d.dir != "" {
		if latest, err := p.claimLatest(ctx, edited); err != nil || !latest {
			return nil, err
		}
	}
	err = p.run(ctx)
	slices.Sort(p.changes)
	return p.changes, err
}

// review reports the settings in which a queue differs from its declaration. The engine calls it after every change of
// a queue's settings, whichever protocol made it.
func (d *declaredQueues) review(q core.Queue) {
	declared := d.LookUp(q.Name)
	if declared == nil {
		return
	}
	var texts, keys []string
	changes := declared.Changes(q.Config)
	for _, c := range changes {
		text := "differs from the configuration, which applies again at the next start, failover or reload"
		if queuesettings.Fixed(c.Key, q.Config.Kind == settings.KindFIFO) {
			text = fmt.Sprintf("is %s and cannot be changed to %s: "+
				"correct the configuration, or delete the queue and reload", c.Old, c.New)
		}
		texts = append(texts, fmt.Sprintf("queue %s: %s %s", q.Name, c.Key, text))
		keys = append(keys, "queues.*."+c.Key)
	}
	if d.problems.set("queue "+q.Name, strings.Join(texts, "; "), keys...) {
		for _, c := range changes {
			d.log.Warn("queue setting differs from the configuration",
				"queue", q.Name, "setting", c.Key, "value", c.Old, "declared", c.New)
		}
	}
}

// provisioner applies one version of the declarations.
type provisioner struct {
	queues   *declaredQueues
	declared *declarations
	client   *core.Client

	mu      sync.Mutex
	changes []string
	refused []configs.Queue
}

// claimLatest records that these declarations apply to the cluster. It returns false if newer ones have been applied,
// so that a node with an outdated file does not bring back old settings. A rollback counts as newer, because it changes
// the node's declarations. If a reload has just edited them, they always win, so that a wrong clock cannot block a change.
func (p *provisioner) claimLatest(ctx context.Context, edited bool) (bool, error) {
	var stored declaredVersion
	b, err := p.client.Record(ctx, declaredVersionRecord)
	if err != nil {
		return false, err
	}
	_ = json.Unmarshal(b, &stored) // a missing record counts as the oldest version
	own := p.declared.version
	switch {
	case stored.Digest == own.Digest && stored.LoadedAt >= own.LoadedAt,
		stored.Digest == "" && len(p.declared.byName) == 0:
		return true, nil
	case stored.LoadedAt > own.LoadedAt && !edited:
		p.queues.log.Warn("declared queues not applied, because another node has applied a newer configuration")
		p.queues.problems.set("version", "another node has applied newer queues and bindings: "+
			"update this node's configuration and reload", "queues")
		return false, nil
	}
	own.LoadedAt = max(own.LoadedAt, stored.LoadedAt+1)
	b, err = json.Marshal(own)
	tx := p.client.Begin()
	if err = errors.Join(err, tx.PutRecord(declaredVersionRecord, b)); err == nil {
		_, err = tx.Commit(ctx)
	}
	return true, err
}

func (p *provisioner) run(ctx context.Context) error {
	for _, group := range p.declared.groups {
		if err := concurrently(len(group), func(i int) error { return p.attempt(ctx, group[i]) }); err != nil {
			return err
		}
	}
	// Queues that refer to each other may have been refused because the other one was not updated yet.
	for _, q := range p.refused {
		if err := p.report(p.applyQueue(ctx, q.Name), "queue "+q.Name, "queue", q.Name); err != nil {
			return err
		}
	}
	selectors := p.declared.existingSelectors(ctx, p.client)
	return concurrently(len(p.declared.bindings), func(i int) error {
		b := p.declared.bindings[i]
		old, exists := selectors[[2]string{b.Queue, b.Filter}]
		subject := fmt.Sprintf("binding of queue %s to %s", b.Queue, b.Filter)
		err := p.client.Bind(ctx, core.Binding{
			Filter:  b.Filter,
			Queue:   b.Queue,
			Origin:  core.OriginCore,
			Options: core.BindingOptions{Selector: b.Selector},
		})
		if err == nil && !exists {
			p.changed(subject+": created", "binding created", "queue", b.Queue, "filter", b.Filter)
		} else if err == nil && old != b.Selector {
			p.changed(fmt.Sprintf("%s: selector changed from %q to %q", subject, old, b.Selector),
				"binding selector changed", "queue", b.Queue, "filter", b.Filter, "old", old, "new", b.Selector)
		}
		return p.report(err, subject, "filter", b.Filter, "queue", b.Queue)
	})
}

// existingSelectors returns the selectors of the bindings that the queues of the declared bindings have, by queue and filter.
func (d *declarations) existingSelectors(ctx context.Context, client *core.Client) map[[2]string]string {
	selectors := map[[2]string]string{}
	listed := map[string]bool{}
	for _, b := range d.bindings {
		if !listed[b.Queue] {
			listed[b.Queue] = true
			existing, _ := client.Bindings(ctx, b.Queue, "", core.MaxQueueBindings) // Bind fails for the same reason
			for _, e := range existing {
				selectors[[2]string{b.Queue, e.Filter}] = e.Options.Selector
			}
		}
	}
	return selectors
}

// isRefusal reports whether err depends on the broker's state. For example, a client may have changed the
// RedriveAllowPolicy of a dead-letter queue or used up the binding limit, or a shard may not have been added yet.
func isRefusal(err error) bool {
	return errmatch.Any(err, core.ErrDeadLetterQueue, core.ErrNoShard, core.ErrCrossShard, core.ErrShardUnavailable,
		core.ErrNoQueue, core.ErrTooManyBindings, core.ErrInvalidConfig, core.ErrUpgradePending)
}

// report records a refusal as a problem, and returns any other error.
func (p *provisioner) report(err error, subject string, attrs ...any) error {
	if errors.Is(err, core.ErrUpgradePending) {
		p.queues.awaitsUpgrade.Store(true)
	}
	if isRefusal(err) {
		p.queues.log.Error("cannot apply the configuration", append(attrs, "error", err)...)
		p.queues.problems.set(subject, fmt.Sprintf("%s: %v", subject, err), "queues")
	} else if err != nil {
		return fmt.Errorf("%s: %w", subject, err)
	}
	return nil
}

// changed logs a change and adds its description to the result.
func (p *provisioner) changed(description, message string, attrs ...any) {
	p.queues.log.Info(message, attrs...)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.changes = append(p.changes, description)
}

// attempt applies the declaration of q. If that is refused, it applies the settings that involve no other queue or
// shard, and leaves the rest for a second attempt.
func (p *provisioner) attempt(ctx context.Context, q configs.Queue) error {
	err := p.applyQueue(ctx, q.Name)
	if !isRefusal(err) {
		return p.report(err, "queue "+q.Name)
	}
	// The second attempt reports errors.
	_ = p.update(ctx, q.Name, "dead_letter.", "shards", "copy_to", "forward_to", "publish_topic",
		settings.KeyHistory, settings.KeyDeliveryRate)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.refused = append(p.refused, q)
	return nil
}

func (p *provisioner) applyQueue(ctx context.Context, name string) error {
	_, created, err := p.client.Declare(ctx, name, p.declared.byName[name].Config.Clone())
	if errors.Is(err, core.ErrUpgradePending) {
		// Create the queue without the new settings, or a client might create it with the wrong kind.
		cfg := p.declared.byName[name].Config.Clone()
		cfg.History = 0
		cfg.DeliveryRate = ""
		cfg.Explicit = slices.DeleteFunc(cfg.Explicit, func(key string) bool {
			return key == settings.KeyHistory || key == settings.KeyDeliveryRate
		})
		if _, created, _ = p.client.Declare(ctx, name, cfg); created {
			p.changed("queue "+name+": created", "queue created", "queue", name)
		}
		return err
	}
	if err == nil && !created {
		return p.update(ctx, name)
	}
	if err == nil {
		p.changed("queue "+name+": created", "queue created", "queue", name)
	}
	return err
}

// errUnchanged makes Client.Configure return without storing anything.
var errUnchanged = errors.New("the queue already has the declared settings")

// update gives an existing queue its declared settings, except those whose keys have one of the prefixes.
func (p *provisioner) update(ctx context.Context, name string, except ...string) error {
	declared := p.declared.byName[name]
	before, err := p.client.Queue(ctx, name)
	if err != nil {
		return err
	}
	after, err := p.client.Configure(ctx, name, func(c *settings.QueueConfig) error {
		old := c.Clone()
		wanted := declared.For(*c)
		maps.DeleteFunc(wanted, func(key string, _ any) bool {
			excepted := slices.ContainsFunc(except, func(prefix string) bool { return strings.HasPrefix(key, prefix) })
			return excepted || queuesettings.Fixed(key, c.Kind == settings.KindFIFO)
		})
		// A value that is already right must still become explicit, so that no policy overrides it.
		err := wanted.Apply(c, nil)
		if err != nil || !slices.Equal(old.Explicit, c.Explicit) || wanted.Differences(old, *c) != nil {
			return err
		}
		return errUnchanged
	})
	if errors.Is(err, errUnchanged) {
		p.queues.review(before)
		return nil
	}
	if err != nil {
		return err
	}
	for _, c := range declared.For(after.Config).Changes(before.Config, after.Config) {
		p.changed(fmt.Sprintf("queue %s: %s changed from %s to %s", name, c.Key, c.Old, c.New),
			"queue setting changed", "queue", name, "setting", c.Key, "old", c.Old, "new", c.New)
	}
	return nil
}
