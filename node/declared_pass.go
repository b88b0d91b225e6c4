package node

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/declared"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/node/pluginhost"
)

// provisioner applies one version of the declarations, or predicts the result.
type provisioner struct {
	term      *term
	confirmed bool
	doubtful  bool

	// The sections in the order in which they apply. The policies come first, because a policy can choose the kind and the
	// shards of a new queue.
	sections []declared.Section
	policies *policySection // nil unless the pass includes the policies and quotas
	queues   *queueSection  // nil if another node's declarations are newer
	// ofPlugins are the last of the sections.
	ofPlugins []declared.Section

	memory  declared.Memory
	surveys []declared.Survey
	pass    declared.Pass
	held    []declared.Departure // what only a confirmed reload undoes
}

// newProvisioner returns a provisioner for the queues, bindings and plugins if latest is set, and for the policies and
// quotas if followsFiles is. The caller holds declaredState.applying.
func (t *term) newProvisioner(d *declarations, latest, followsFiles bool) *provisioner {
	n := t.node
	p := &provisioner{term: t, doubtful: n.declared.version.doubtful()}
	if followsFiles {
		p.policies = &policySection{followedKind: followedKind{node: n, files: d.definitions}}
		p.sections = append(p.sections, p.policies, &quotaSection{followedKind{node: n, files: d.definitions}})
	}
	if !latest {
		return p
	}
	client := t.operator()
	p.queues = &queueSection{state: &n.declared, declarations: d, client: client}
	for plugin, declarer := range pluginhost.Implementing[declarer](n.plugins.Running()) {
		p.ofPlugins = append(p.ofPlugins, declarer.DeclaredSection(d.settingsOf(plugin), client))
	}
	p.sections = append(p.sections, p.queues, &bindingSection{list: d.config.Topics.Bindings, client: client})
	p.sections = append(p.sections, p.ofPlugins...)
	return p
}

// survey examines the sections. Nothing is undone in one that cannot be examined.
func (p *provisioner) survey(ctx context.Context) (err error) {
	if p.memory, err = loadDeclared(ctx, p.term.operator()); err != nil {
		return fmt.Errorf("read what the configuration declared before: %w", err)
	}
	for _, section := range p.sections {
		s, err := section.Survey(ctx, p.memory)
		if err != nil {
			p.pass.Refuse(s.Section, "", "cannot check what has left "+s.Section, err)
			continue
		}
		p.surveys = append(p.surveys, s)
	}
	return nil
}

// decide chooses the departures to undo, and lists those that need a confirmation.
func (p *provisioner) decide(ctx context.Context) {
	all := map[declared.Key]bool{}
	unconfirmed := map[declared.Key]bool{}
	for _, s := range p.surveys {
		for _, d := range s.Departures {
			all[d.Key] = true
			if !p.memory.NeedsConfirmation(s, d, p.doubtful) {
				unconfirmed[d.Key] = true
			}
		}
	}
	if p.policies != nil {
		p.policies.check(all)
	}
	if p.pass.DryRun || !p.confirmed {
		p.keepMessages(ctx, unconfirmed)
	}
	for _, s := range p.surveys {
		for _, d := range s.Departures {
			if !unconfirmed[d.Key] {
				p.held = append(p.held, d)
			}
		}
	}
	p.pass.Undo = unconfirmed
	if p.confirmed {
		p.pass.Undo = all
	}
}

func (p *provisioner) apply(ctx context.Context) error {
	if p.queues != nil {
		p.queues.policies = p.policiesAfter(p.pass.Undo)
		p.queues.formerPolicies = p.policies != nil && p.policies.refusal() != nil
	}
	for _, section := range p.sections {
		if err := section.Apply(ctx, &p.pass); err != nil {
			return err
		}
	}
	return nil
}

// predict fills in the results of a confirmed reload, and changes nothing.
func (p *provisioner) predict(ctx context.Context) (withholdsPolicies bool, _ error) {
	p.pass.DryRun = true
	p.confirmed = true
	if err := p.survey(ctx); err != nil {
		return false, err
	}
	p.decide(ctx)
	if p.policies != nil {
		withholdsPolicies = p.policies.withheld != nil
		p.policies.withheld = nil
	}
	return withholdsPolicies, p.apply(ctx)
}

// run applies the sections, and updates the store's memory of them.
func (p *provisioner) run(ctx context.Context) error {
	if err := p.survey(ctx); err != nil {
		return err
	}
	p.decide(ctx)
	before := p.memory.Before(p.surveys, p.held)
	if err := p.remember(ctx, before); err != nil {
		return err
	}
	err := p.apply(ctx)
	p.report()
	if err != nil {
		return err
	}
	return p.remember(ctx, before.After(p.surveys, &p.pass))
}

func (p *provisioner) remember(ctx context.Context, next declared.Memory) error {
	queues := map[string]bool{}
	for k := range next {
		if k.Section == sectionQueues {
			queues[k.Name] = true
		}
	}
	p.term.node.declared.remembered.Store(&queues)
	if err := storeDeclared(ctx, p.term.operator(), p.memory, next); err != nil {
		return fmt.Errorf("store what the configuration declares: %w", err)
	}
	p.memory = next
	return nil
}

// report logs the changes, and records the refusals as problems.
func (p *provisioner) report() {
	state := &p.term.node.declared
	for _, c := range p.pass.Changes {
		switch {
		case c.Queue != "" && c.Action == declared.Created:
			state.log.Info("queue created", "queue", c.Queue)
		case c.Queue != "" && c.Action == declared.Changed:
			state.log.Info("queue setting changed", "queue", c.Queue, "setting", c.Setting, "old", c.Old, "new", c.New)
		default:
			state.log.Info("configuration applied", "change", c.Describe(false))
		}
	}
	for _, r := range p.pass.Refusals {
		if errors.Is(r.Err, core.ErrUpgradePending) {
			state.awaitsUpgrade.Store(true)
		}
		log := state.log
		if r.Section == sectionQueues || r.Section == sectionBindings {
			log = log.With("queue", r.Name)
		}
		log.Error("cannot apply the configuration", "subject", r.Subject, "error", r.Err)
		state.problems.set(r.Subject, describeRefusal(r), r.Section)
	}
}

// describe adds the changes to the result of a reload. They replace the comparison of whole sections.
func (p *provisioner) describe(result *adminapi.Reloaded) {
	for _, c := range p.pass.Changes {
		result.QueueChanges = append(result.QueueChanges, c.Describe(p.pass.DryRun))
	}
	slices.Sort(result.QueueChanges)
	result.Differences = slices.DeleteFunc(result.Differences, func(d adminapi.SettingDifference) bool {
		return slices.ContainsFunc(p.surveys, func(s declared.Survey) bool { return s.Section == d.Key })
	})
}

func describeRefusal(r declared.Refusal) string { return fmt.Sprintf("%s: %v", r.Subject, r.Err) }

// refuseOrFail reports to the pass an error that depends on the broker's state, and returns any other. For example, a client
// may have changed the RedriveAllowPolicy of a dead-letter queue or used up the binding limit, or a shard may not have
// been added yet.
func refuseOrFail(pass *declared.Pass, section, name, subject string, err error) error {
	if isRefusal(err) {
		pass.Refuse(section, name, subject, err)
	} else if err != nil {
		return fmt.Errorf("%s: %w", subject, err)
	}
	return nil
}

func isRefusal(err error) bool {
	return errmatch.Any(err, core.ErrDeadLetterQueue, core.ErrNoShard, core.ErrCrossShard, core.ErrShardUnavailable,
		core.ErrNoQueue, core.ErrTooManyBindings, core.ErrInvalidConfig, core.ErrUpgradePending)
}
