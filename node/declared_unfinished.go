package node

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/internal/declared"
	"github.com/leasemq/broker/internal/wait"
)

const (
	// leftoverInterval is how soon the status notices that a command has removed or changed a leftover.
	leftoverInterval = 2 * time.Second
	// retryInterval is how often the declarations of a plugin are applied again after a refusal.
	retryInterval = time.Minute
	// maxNamedLeftovers limits the length of a problem. 'broker reload --dry-run' lists them all.
	maxNamedLeftovers = 5
)

// unfinishedDeclarations keeps the problems of a term's latest pass up to date. It is guarded by declaredState.applying.
type unfinishedDeclarations struct {
	state     *declaredState
	latest    *provisioner
	leftovers map[string]bool    // the sections that have any
	refusals  []declared.Refusal // those of plugins
	triedAt   time.Time
}

// note takes over from a pass that has ended.
func (u *unfinishedDeclarations) note(p *provisioner) {
	*u = unfinishedDeclarations{state: &p.term.node.declared, latest: p, triedAt: time.Now()}
	if !p.confirmed {
		u.list(p.held)
	}
	for section := range u.leftovers {
		u.state.log.Warn("entries that have left the configuration stay in effect; 'broker reload' asks to undo them",
			"section", section)
	}
	builtIn := []string{sectionPolicies, sectionQuotas, sectionQueues, sectionBindings}
	u.refusals = slices.DeleteFunc(slices.Clone(p.pass.Refusals), func(r declared.Refusal) bool {
		return slices.Contains(builtIn, r.Section)
	})
}

// list replaces the problems that name leftovers.
func (u *unfinishedDeclarations) list(leftovers []declared.Departure) {
	names := map[string][]string{}
	for section := range u.leftovers {
		names[section] = nil
	}
	for _, d := range leftovers {
		names[d.Section] = append(names[d.Section], d.Undo.Name())
	}
	u.leftovers = map[string]bool{}
	for section, list := range names {
		text := ""
		if list != nil {
			u.leftovers[section] = true
			text = describeLeftovers(section, list)
		}
		u.state.problems.set("left over in "+section, text, section)
	}
}

func describeLeftovers(section string, names []string) string {
	slices.Sort(names)
	if more := len(names) - maxNamedLeftovers; more > 0 {
		names = append(names[:maxNamedLeftovers], fmt.Sprintf("and %d more", more))
	}
	return fmt.Sprintf("no longer in %s, but left over: %s; "+
		"declare them again, or run 'broker reload' and confirm that they are undone", section, strings.Join(names, ", "))
}

// reviewOnce forgets the leftovers that a command has changed, and retries the plugins that were refused.
func (u *unfinishedDeclarations) reviewOnce(ctx context.Context) {
	if len(u.leftovers) > 0 {
		var leftovers []declared.Departure
		for _, section := range u.latest.sections {
			s, err := section.Survey(ctx, u.latest.memory)
			if err != nil && u.leftovers[s.Section] {
				return
			}
			if u.leftovers[s.Section] {
				leftovers = append(leftovers, s.Departures...)
			}
		}
		u.list(leftovers)
	}
	if len(u.refusals) > 0 && time.Since(u.triedAt) >= retryInterval {
		u.retry(ctx)
	}
}

func (u *unfinishedDeclarations) retry(ctx context.Context) {
	u.triedAt = time.Now()
	pass := &declared.Pass{Undo: u.latest.pass.Undo}
	for _, section := range u.latest.ofPlugins {
		if _, err := section.Survey(ctx, u.latest.memory); err != nil || section.Apply(ctx, pass) != nil {
			return
		}
	}
	for _, r := range u.refusals {
		u.state.problems.set(r.Subject, "")
	}
	u.refusals = pass.Refusals
	for _, r := range u.refusals {
		u.state.problems.set(r.Subject, describeRefusal(r), r.Section)
	}
}

// reviewDeclarations calls reviewOnce until ctx is canceled.
func (t *term) reviewDeclarations(ctx context.Context) {
	applying := &t.node.declared.applying
	for pause := leftoverInterval; wait.For(ctx.Done(), pause); {
		applying.Lock()
		start := time.Now()
		t.unfinished.reviewOnce(ctx)
		applying.Unlock()
		pause = max(leftoverInterval, 100*time.Since(start)) // thousands of leftovers must not keep a processor busy
	}
}
