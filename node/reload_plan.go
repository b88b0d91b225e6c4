package node

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/declared"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

// PlanReload describes what a confirmed ReloadFrom would do. It changes nothing.
func (n *Node) PlanReload(load func() (*configs.Loaded, error)) (plan adminapi.ReloadPlan, err error) {
	loaded, err := load()
	if err != nil {
		return plan, err
	}
	c := loaded.Config.With()
	if err := n.checkReloaded(c); err != nil {
		return plan, withConfigHints(c, loaded.Locate(err))
	}
	plan.Result = n.planSettings(c)
	files := n.readNextDefinitions(c)
	plan.Result.Hints = definedFiles(files).hints(c)
	plan.Effects = n.effectsOfFiles(files, c.Admin)
	plan.Policies = n.definitions.Policies()
	differences := n.definitions.Differences(files)
	if n.followsFiles() {
		differences = slices.DeleteFunc(differences, func(p definitions.Problem) bool { return p.Kind.Followed() })
	}
	for _, p := range differences {
		plan.Result.Warnings = append(plan.Result.Warnings, p.String())
	}
	if err := n.planDeclarations(newDeclarations(c, n.plugins), &plan); err != nil {
		plan.Result.Errors = append(plan.Result.Errors, err.Error())
	}
	return plan, nil
}

// maxListedLeftovers limits the effects that an operator is asked to confirm. The changes list them all.
const maxListedLeftovers = 20

// planDeclarations adds to the plan what a confirmed reload would do with the declarations, and why it needs a confirmation.
func (n *Node) planDeclarations(next *declarations, plan *adminapi.ReloadPlan) error {
	edited := !n.declared.current.Load().version.sameContent(next.version)
	t := n.declared.term.Load()
	if t == nil || !t.provisions() {
		plan.Result.Warnings = append(plan.Result.Warnings, n.provisionedElsewhere(next, edited)...)
		return nil
	}
	n.declared.applying.Lock()
	defer n.declared.applying.Unlock()
	version := n.declared.version
	_, outdated, err := version.outdated(n.ctx, t.operator())
	if err != nil {
		return err
	}
	p := t.newProvisioner(next, edited || !outdated, n.followsFiles())
	if edited {
		p.doubtful = version.own.Restored
	} else if outdated {
		plan.Result.Errors = append(plan.Result.Errors, textOutdated)
	}
	withholdsPolicies, err := p.predict(n.ctx)
	if err != nil {
		return err
	}

	p.describe(&plan.Result)
	for _, r := range p.pass.Refusals {
		plan.Result.Errors = append(plan.Result.Errors, describeRefusal(r))
	}
	slices.Sort(plan.Result.Errors)
	changes := p.policyChanges(p.pass.Undo)
	plan.Policies = n.definitions.Policies(changes...)
	plan.PoliciesChanged = len(changes) > 0
	if p.queues != nil {
		plan.Queues = p.queues.updates(p.pass.Undo)
	}
	plan.NeedsConfirmation = withholdsPolicies || len(p.held) > 0
	plan.Effects = append(plan.Effects, leftoverEffects(p.held)...)
	return nil
}

func leftoverEffects(held []declared.Departure) (effects []string) {
	for _, d := range held {
		effects = append(effects, d.Undo.Name()+" is no longer in the configuration, and is undone only with a confirmation")
	}
	slices.Sort(effects)
	if more := len(effects) - maxListedLeftovers; more > 0 {
		effects = append(effects[:maxListedLeftovers], fmt.Sprintf("%d more entries are undone", more))
	}
	return effects
}

// settingDifferences returns the old and new values of the settings with the given keys.
func settingDifferences(old, next configs.Config, keys []string) (all []adminapi.SettingDifference) {
	for _, f := range old.Fields() {
		if !slices.Contains(keys, f.Key) {
			continue
		}
		if before, after := f.Difference(old, next); before != after {
			all = append(all, adminapi.SettingDifference{Key: f.Key, Old: before, New: after})
		}
	}
	return all
}

// readNextDefinitions returns the definitions that a reload would read from c and its files.
func (n *Node) readNextDefinitions(c configs.Config) definitions.Files {
	n.reloads.mu.Lock()
	defer n.reloads.mu.Unlock()
	next := maps.Clone(n.files.defined)
	_ = next.load(withReloadedACL(n.config, c), n.plugins) // planSettings reports the error
	return definitions.Files(next)
}

// planSettings compares c with the settings in effect, and checks the files that a reload would read.
func (n *Node) planSettings(c configs.Config) adminapi.Reloaded {
	r := &n.reloads
	r.mu.Lock()
	defer r.mu.Unlock()
	result := adminapi.Reloaded{Node: n.config.Node.Name}
	_, result.Changed, result.NeedRestart = n.mergeReloaded(c, nil)
	result.Differences = settingDifferences(r.applied, c, slices.Concat(result.Changed, result.NeedRestart))
	result.NeedRestart = r.withClusterFiles(result.NeedRestart)
	err := n.files.check(n.config, c, n.plugins)
	for p, checker := range pluginhost.Implementing[plugins.FileChecker](n.plugins.Enabled()) {
		switch _, reloads := p.Impl().(plugins.Reloader); {
		case !reloads:
		case reflect.DeepEqual(p.Impl().Config(), c.Section(p.Name())):
			err = errors.Join(err, p.Call("CheckFiles", checker.CheckFiles))
		default: // a plugin can check only the settings that it has
			result.Warnings = append(result.Warnings,
				"the files of plugin "+p.Name()+" were not checked; run 'broker config check'")
		}
	}
	if err != nil {
		result.Errors = strings.Split(err.Error(), "\n")
	}
	return result
}
