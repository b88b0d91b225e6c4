package inspect

import (
	"fmt"
	"slices"
)

// MaxStopped limits the entries that a Stopped describes.
const MaxStopped = 20

// Stopped lists subscriptions, forwarding rules and redrive policies whose users lack the access that they need.
type Stopped struct {
	First []string // descriptions, in sorted order
	Total int
	// Unattributed describes those that keep running because their author is unknown, although an anonymous client may
	// have made them, and no longer could.
	Unattributed []string
}

// Add counts an entry, and keeps its description if it is among the first.
func (s *Stopped) Add(description string) {
	s.Total++
	if i, _ := slices.BinarySearch(s.First, description); i < MaxStopped {
		s.First = slices.Insert(s.First[:min(len(s.First), MaxStopped-1)], i, description)
	}
}

// Lines returns the descriptions and the number of omitted entries, each after the prefix.
func (s Stopped) Lines(prefix string) (lines []string) {
	for _, description := range s.First {
		lines = append(lines, prefix+description)
	}
	if more := s.Total - len(s.First); more > 0 {
		lines = append(lines,
			fmt.Sprintf("%s%d more subscriptions, forwarding rules or redrive policies", prefix, more))
	}
	return lines
}
