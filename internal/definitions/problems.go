package definitions

import (
	"fmt"
	"slices"
	"strings"
)

// maxProblemNames is how many entries the text of a Problem names.
const maxProblemNames = 5

// Problem describes entries of one kind that need an operator's attention.
type Problem struct {
	Kind  Kind
	Names []string // sorted
	// Unreadable is set for access keys that cannot be decrypted. Otherwise, this node's files differ from the entries.
	Unreadable bool
}

// String describes the problem for an operator.
func (p Problem) String() string {
	names := quoteNames(p.Names)
	if p.Unreadable {
		return fmt.Sprintf("cannot decrypt access key %s: provide the %s or cluster secret that it was stored with, or create it again", names, KeyFile)
	}
	return fmt.Sprintf("this node's files differ from the cluster in %s %s: the cluster's version is in effect, so update the files", p.Kind, names)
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
	var all []Problem
	for _, kind := range Kinds() {
		if s.clustered && s.seededLocked(kind) {
			all = append(all, Problem{Kind: kind, Names: s.differencesLocked(kind)})
		}
	}
	unreadable := Problem{Kind: KindAccessKey, Unreadable: true}
	for name, r := range s.records[KindAccessKey] {
		if r.unreadable() {
			unreadable.Names = append(unreadable.Names, name)
		}
	}
	all = slices.DeleteFunc(append(all, unreadable), func(p Problem) bool { return p.Names == nil })
	for _, p := range all {
		slices.Sort(p.Names)
	}
	s.problems = &all
	return all
}

func (s *Store) differencesLocked(kind Kind) (names []string) {
	for name, e := range s.files[kind] {
		if s.records[kind][name].current().Print != e.print {
			names = append(names, name)
		}
	}
	if s.opts.Cluster.Witness { // it needs only its own admins
		return names
	}
	for name, r := range s.records[kind] {
		if r.exists() && r.Source.File != "" && s.files[kind][name].Removed() {
			names = append(names, name)
		}
	}
	return names
}
