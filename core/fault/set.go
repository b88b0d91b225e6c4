package fault

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/leasemq/broker/core/change"
)

// maxRules bounds the work of each operation, which examines all rules.
const maxRules = 100

// Status is a rule with its counters.
type Status struct {
	Rule
	Matched int `json:"matched"` // operations that the rule could have affected
	Fired   int `json:"fired"`
}

// UsedUp reports whether the rule has fired as often as its count allows.
func (s *Status) UsedUp() bool { return s.Count > 0 && s.Fired >= s.Count }

// Set holds the rules of one engine. The zero value has none. It is safe for concurrent use, and takes no other lock while
// it holds its own.
type Set struct {
	mu    sync.Mutex
	rules []*activeRule
}

type activeRule struct {
	Status
	random *rand.Rand
}

// Add appends a rule. Its errors wrap core.ErrInvalidArgument.
func (s *Set) Add(r Rule) error {
	if err := r.check(); err != nil {
		return fmt.Errorf("%w: %w", change.ErrInvalidArgument, err)
	}
	r.Share = cmp.Or(r.Share, 1)
	seed := sha256.Sum256(fmt.Appendln(nil, r.Seed, r.Kind, r.Queue, r.Topic)) // rules with one seed must not fire together

	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.rules) == maxRules {
		return fmt.Errorf("%w: there are already %d faults; clear them first", change.ErrInvalidArgument, maxRules)
	}
	s.rules = append(s.rules, &activeRule{Status{Rule: r}, rand.New(rand.NewChaCha8(seed))})
	return nil
}

// List returns the rules in the order in which they were added.
func (s *Set) List() []Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := make([]Status, len(s.rules))
	for i, r := range s.rules {
		all[i] = r.Status
	}
	return all
}

// Clear removes all rules.
func (s *Set) Clear() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rules = nil
}

// Has reports whether a rule of the given kind may still fire anywhere.
func (s *Set) Has(kind Kind) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.rules, func(r *activeRule) bool { return r.Kind == kind && !r.UsedUp() })
}

// Applies reports whether a rule may fire for a queue or topic. Either name may be empty.
func (s *Set) Applies(kind Kind, queue, topic string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.findLocked(kind, queue, topic) != nil
}

// Fire reports whether an operation must suffer the fault, and counts it. The number is random and not negative, for a
// fault that has a choice to make.
func (s *Set) Fire(kind Kind, queue, topic string) (number int, fired bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.findLocked(kind, queue, topic)
	if r == nil {
		return 0, false
	}
	r.Matched++
	if r.random.Float64() >= r.Share {
		return 0, false
	}
	r.Fired++
	return int(r.random.Int32()), true
}

// findLocked returns the rule that decides: the first that matches and is not used up. It returns nil if there is none.
func (s *Set) findLocked(kind Kind, queue, topic string) *activeRule {
	i := slices.IndexFunc(s.rules, func(r *activeRule) bool { return r.matches(kind, queue, topic) && !r.UsedUp() })
	if i < 0 {
		return nil
	}
	return s.rules[i]
}
