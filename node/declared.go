package node

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/internal/declared"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/node/pluginhost"
)

// A declarer is a plugin whose settings declare stored state. Its methods get the plugin's section of the configuration.
type declarer interface {
	// DeclaredDigest returns a text that changes whenever the declarations do, or "" if there are none.
	DeclaredDigest(config any) string
	DeclaredSection(config any, c *core.Client) declared.Section
}

// declarations holds what one version of the configuration declares. It is immutable.
type declarations struct {
	config      configs.Config
	groups      [][]configs.Queue // see targetsFirst
	byName      map[string]*queuesettings.Declaration
	definitions definitions.Files // the policies and quotas
	version     declaredVersion
	empty       bool // there is nothing that the version covers
}

// newDeclarations returns the declarations of c, which must be valid.
func newDeclarations(c configs.Config, s *pluginhost.Set) *declarations {
	next := &declarations{
		config: c,
		groups: targetsFirst(c.Queues),
		byName: map[string]*queuesettings.Declaration{},
		definitions: definitions.Files{
			definitions.KindPolicy:      policyEntries(c),
			definitions.KindPolicyOrder: policyOrderEntries(c),
			definitions.KindQuota:       quotaEntries(c),
		},
	}
	var own, ofPlugins []string
	for _, q := range c.Queues {
		next.byName[q.Name], _ = queuesettings.Declare(q, s.Policy().SetAttributes) // checkQueues has reported any error
		own = append(own, fmt.Sprintln(q.Name, queuesettings.Declared(q)))
	}
	for _, b := range c.Topics.Bindings {
		own = append(own, fmt.Sprintln(b))
	}
	for p, d := range pluginhost.Implementing[declarer](s.All()) {
		if digest := d.DeclaredDigest(next.settingsOf(p)); digest != "" {
			ofPlugins = append(ofPlugins, digest)
		}
	}
	next.empty = own == nil && ofPlugins == nil
	next.version = declaredVersion{Digest: digestOf(own), Plugins: digestOf(ofPlugins), LoadedAt: time.Now().UnixMilli()}
	return next
}

func (d *declarations) settingsOf(p *pluginhost.Plugin) any {
	return cmp.Or(d.config.Section(p.Name()), p.Impl().Config())
}

// declaredState makes the stored state follow the declarations of the configuration. See package declared for the rule.
type declaredState struct {
	log     *slog.Logger
	current atomic.Pointer[declarations]
	version versionState
	term    atomic.Pointer[term] // the term that a reload applies to; set before the term has started
	// remembered holds the names of the queues that have ever been declared.
	remembered atomic.Pointer[map[string]bool]
	problems   problems
	// awaitsUpgrade is set if the latest pass had a setting refused with core.ErrUpgradePending.
	awaitsUpgrade atomic.Bool

	applying sync.Mutex
	// followedFiles is set once a pass has included the policies and quotas. It is guarded by applying.
	followedFiles bool
}

// set replaces the declarations with those of c, which must be valid. It reports whether their version has changed.
func (d *declaredState) set(c configs.Config, s *pluginhost.Set) (edited bool) {
	next := newDeclarations(c, s)
	d.applying.Lock()
	defer d.applying.Unlock()
	d.current.Store(next)
	return d.version.set(next.version, d.log)
}

// LookUp implements admin.DeclaredQueues.
func (d *declaredState) LookUp(name string) *queuesettings.Declaration {
	return d.current.Load().byName[name]
}

// isPermanent implements core.Options.PermanentQueue.
func (d *declaredState) isPermanent(name string) bool {
	remembered := d.remembered.Load()
	wasDeclared := remembered != nil && (*remembered)[name]
	return wasDeclared || d.LookUp(name) != nil
}

// review reports the settings in which a queue differs from its declaration. The engine calls it after every change of
// a queue's settings, whichever protocol made it.
func (d *declaredState) review(q core.Queue) {
	declaration := d.LookUp(q.Name)
	if declaration == nil {
		return
	}
	var texts, keys []string
	changes := declaration.Changes(q.Config)
	for _, c := range changes {
		text := "differs from the configuration, which applies again at the next start, failover or reload"
		if queuesettings.Fixed(c.Key, q.Config.Kind == settings.KindFIFO) {
			text = cannotChange(c)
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

func cannotChange(c queuesettings.Change) string {
	return fmt.Sprintf("is %s and cannot be changed to %s: correct the configuration, or delete the queue and reload",
		c.Old, c.New)
}

// occasion says why the declarations are applied. The zero value stands for a start or a failover.
type occasion struct {
	reload    bool
	edited    bool // the reload has changed the version of the declarations
	confirmed bool // the operator accepts that leftovers are undone
}

// provisions reports whether the term can apply the declarations now.
func (t *term) provisions() bool {
	return t.engine.Shard() == core.HomeShard && (t.router == nil || t.router.Suspended() == nil)
}

// provision applies the declarations, and returns the pass if it has made one. Only the home shard does so, and it does not wait for
// the other shards, which may not be running yet. Failures that depend on the broker's state are recorded as problems
// instead of returned, so that they cannot prevent startup.
func (t *term) provision(ctx context.Context, o occasion) (*provisioner, error) {
	if t.engine.Shard() != core.HomeShard {
		return nil, nil
	}
	d := &t.node.declared
	d.applying.Lock()
	defer d.applying.Unlock()
	defer t.resumeDiscards()
	d.problems.clear()
	d.awaitsUpgrade.Store(false)

	latest, err := d.version.claim(ctx, t.operator(), d.current.Load().empty, o)
	if err != nil {
		return nil, err
	}
	if !latest {
		d.log.Warn("declarations not applied, because another node has applied a newer configuration")
		d.problems.set("version", textOutdated, "queues")
	}
	// After its start, a single broker could undo what a newer deployment or a command has set.
	followsFiles := t.node.followsFiles() && (o.reload || !d.followedFiles || !t.node.config.Clustered())
	p := t.newProvisioner(d.current.Load(), latest, followsFiles)
	p.confirmed = o.confirmed
	if err := p.run(ctx); err != nil {
		return p, err
	}
	d.followedFiles = true
	d.version.applied(d.log)
	t.unfinished.note(p)
	return p, nil
}

// operator returns the client that applies the declarations.
func (t *term) operator() *core.Client { return t.engine.Client(core.Principal{Broker: true}).Local() }

// followsFiles reports whether the node takes policies and quotas from its own files, and not from 'broker definitions apply'.
func (n *Node) followsFiles() bool {
	return !n.config.Clustered() || (n.replica != nil && n.replica.Single())
}
