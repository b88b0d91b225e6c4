package node

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/core/failures"
)

// problems holds the current problems by subject. The zero value is empty, and is safe for concurrent use.
type problems struct {
	mu  sync.Mutex
	all map[string]problem

	cleared   map[string]problem // what the latest clear has removed
	clearedAt time.Time
}

// reapplyTime is how soon after a clear a problem must return to keep its age. Applying a configuration clears all problems,
// and then finds those again that remain.
const reapplyTime = 10 * time.Second

type problem struct {
	text  string   // shown to the monitor role, so it must not quote a secret
	keys  []string // of the settings concerned, at least one; shown without authentication
	since time.Time
}

// set replaces the problem with a subject, and reports whether it changed. An empty text removes it.
func (p *problems) set(subject, text string, keys ...string) (changed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.all == nil {
		p.all = map[string]problem{}
	}
	changed = p.all[subject].text != text
	if text == "" {
		delete(p.all, subject)
		delete(p.cleared, subject)
		return changed
	}
	since := time.Now()
	if old, ok := p.all[subject]; ok {
		since = old.since
	} else if old, ok := p.cleared[subject]; ok && time.Since(p.clearedAt) < reapplyTime {
		since = old.since
	}
	p.all[subject] = problem{text, keys, since}
	return changed
}

func (p *problems) has(subject string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.all[subject].text != ""
}

func (p *problems) clear() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cleared = p.all
	p.clearedAt = time.Now()
	p.all = nil
}

func (p *problems) keys() (keys []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, one := range p.all {
		keys = append(keys, one.keys...)
	}
	return keys
}

// maxListedProblems limits the length of the health details.
const maxListedProblems = 20

func (p *problems) list() (texts []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, one := range p.all {
		texts = append(texts, one.text)
	}
	slices.Sort(texts)
	if len(texts) > maxListedProblems {
		texts = append(texts[:maxListedProblems], fmt.Sprintf("and %d more", len(texts)-maxListedProblems))
	}
	return texts
}

// lasting returns the problems that are at least failures.MinAge old, except for those with the given subjects.
func (p *problems) lasting(except ...string) (found []problem) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for subject, one := range p.all {
		if time.Since(one.since) >= failures.MinAge && !slices.Contains(except, subject) {
			found = append(found, one)
		}
	}
	return found
}

// lastingProblems returns what the node itself has been failing at; the engine knows the rest. The other parts of unapplied
// are only warnings, because nothing has failed: a setting awaits a restart, or the cluster's definitions rightly win.
func (n *Node) lastingProblems() (all []failures.Problem) {
	for _, one := range slices.Concat(n.reloads.problems.lasting("restart"), n.declared.problems.lasting()) {
		p := failures.Problem{
			Kind:    failures.Configuration,
			Subject: "the configuration (" + strings.Join(one.keys, ", ") + ")",
			Cause:   "is not in effect",
			Detail:  one.text,
			Remedy:  "remove that cause, and run 'broker reload' if the problem remains",
		}
		if strings.Contains(one.text, "'broker reload'") { // it has its own remedy
			p.Remedy = "'broker reload --dry-run' shows the details"
		}
		if n.config.Clustered() {
			p.Detail = n.config.Node.Name + ": " + p.Detail
		}
		all = append(all, p)
	}
	return all
}
