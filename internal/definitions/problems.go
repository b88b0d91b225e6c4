package definitions

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// maxProblemNames is how many entries the text of a Problem names.
const maxProblemNames = 5

// Problem describes entries of one kind that need an operator's attention.
type Problem struct {
	Kind  Kind
	Names []string // sorted; empty if a file without entries would turn on a check
	// Unreadable is set for access keys that cannot be decrypted. Otherwise, this node's files differ from the entries.
	Unreadable bool
}

// String describes the problem for an operator.
func (p Problem) String() string {
	names := quoteNames(p.Names)
	if p.Unreadable {
		return fmt.Sprintf("cannot decrypt access key %s: "+
			"provide the %s or cluster secret that it was stored with, or create it again", names, KeyFile)
	}
	return fmt.Sprintf("this node's files differ from the cluster in %s %s: the cluster's version is in effect; "+
		"run 'broker definitions apply' to apply the files, or update them if they are outdated; "+
		"then run 'broker reload'",
		p.Kind, cmp.Or(names, "checks"))
}

// quoteNames lists the first names, and counts the others.
func quoteNames(names []string) string {
	var quoted []string
	for _, name := range names[:min(len(names), maxProblemNames)] {
		quoted = append(quoted, fmt.Sprintf("%.100q", name))
	}
	text := strings.Join(quoted, ", ")
	if more := len(names) - len(quoted); more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}

// Problems returns the entries that need attention on this node. The caller must not modify the result.
func (s *Store) Problems() []Problem {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.problems != nil {
		return *s.problems
	}
	all := s.differencesLocked(s.files)
	var unreadable []string
	for name, r := range s.records[KindAccessKey] {
		if r.unreadable() {
			unreadable = append(unreadable, name)
		}
	}
	if len(unreadable) > 0 {
		slices.Sort(unreadable)
		all = append(all, Problem{Kind: KindAccessKey, Names: unreadable, Unreadable: true})
	}
	s.problems = &all
	return all
}

// Differences returns the problems that a cluster's broker has because of the given files: all that applying them by
// force would change.
func (s *Store) Differences(f Files) []Problem {
	files := f.index()
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.differencesLocked(files)
}

func (s *Store) differencesLocked(files fileEntries) (problems []Problem) {
	if !s.clustered || s.opts.Cluster.Witness || !s.seededLocked() {
		return nil
	}
	plan := s.compareLocked(files, true)
	names := map[Kind][]string{}
	for _, op := range plan.Ops {
		names[op.Kind] = append(names[op.Kind], op.Name)
	}
	if names[KindPolicy] != nil {
		delete(names, KindPolicyOrder) // one report covers both
	}
	for _, kind := range Kinds() {
		if names[kind] != nil || slices.Contains(plan.Enforces, kind) {
			problems = append(problems, Problem{Kind: kind, Names: names[kind]})
		}
	}
	return problems
}
