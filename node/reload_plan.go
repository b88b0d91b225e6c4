package node

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

// PlanReload describes what ReloadFrom would do. It changes nothing.
func (n *Node) PlanReload(load func() (*configs.Loaded, error)) (plan adminapi.ReloadPlan, err error) {
	loaded, err := load()
	if err != nil {
		return plan, err
	}
	c := loaded.Config.With()
	policy := n.plugins.Policy()
	if err := n.checkReloaded(c); err != nil {
		return plan, withConfigHints(c, loaded.Locate(err))
	}
	plan.Result = n.planSettings(c)
	declared := newDeclarations(c, policy)
	var warnings []string
	switch t := n.queues.term.Load(); {
	case t == nil || !t.provisions():
		warnings = n.provisionedElsewhere(c)
	case n.queues.problems.has("version") && declared.version.Digest == n.queues.current.Load().version.Digest:
		warnings = n.queues.problems.list() // see claimLatest
	default:
		plan.Queues = declared.byName
		plan.Result.QueueChanges, warnings = declared.plan(n.ctx, t.engine.Client(core.Principal{Broker: true}))
	}
	files := n.readNextDefinitions(c)
	plan.Result.Hints = definedFiles(files).hints(c)
	plan.Effects = n.effectsOfFiles(files, c.Admin)
	changed := n.definitions.PreviewSetFiles(files)
	for _, p := range n.definitions.Differences(files) {
		warnings = append(warnings, p.String())
	}
	plan.Result.Warnings = append(plan.Result.Warnings, warnings...)
	plan.Policies = n.definitions.Policies(changed...)
	plan.PoliciesChanged = slices.ContainsFunc(changed, func(e definitions.Entry) bool {
		return e.Kind == definitions.KindPolicy || e.Kind == definitions.KindPolicyOrder
	})
	return plan, nil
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

// plan describes the changes that a provisioner would attempt.
func (d *declarations) plan(ctx context.Context, client *core.Client) (changes, warnings []string) {
	for name, declared := range d.byName {
		q, err := client.Queue(ctx, name)
		if errors.Is(err, core.ErrNoQueue) {
			changes = append(changes, "queue "+name+": would be created")
			continue
		}
		if err != nil {
			warnings = append(warnings, fmt.Sprintf("queue %s: %v", name, err))
			continue
		}
		for _, c := range declared.Changes(q.Config) {
			if queuesettings.Fixed(c.Key, q.Config.Kind == settings.KindFIFO) {
				warnings = append(warnings,
					fmt.Sprintf("queue %s: %s is %s and cannot be changed to %s", name, c.Key, c.Old, c.New))
			} else {
				changes = append(changes,
					fmt.Sprintf("queue %s: %s would change from %s to %s", name, c.Key, c.Old, c.New))
			}
		}
	}
	selectors := d.existingSelectors(ctx, client)
	for _, b := range d.bindings {
		subject := fmt.Sprintf("binding of queue %s to %s", b.Queue, b.Filter)
		if old, exists := selectors[[2]string{b.Queue, b.Filter}]; !exists {
			changes = append(changes, subject+": would be created")
		} else if old != b.Selector {
			changes = append(changes, fmt.Sprintf("%s: selector would change from %q to %q", subject, old, b.Selector))
		}
	}
	slices.Sort(changes)
	slices.Sort(warnings)
	return changes, warnings
}
