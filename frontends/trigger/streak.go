package trigger

import (
	"slices"
	"sync"
	"time"
)

// streak follows a trigger's requests since the last success, to tell a broken worker from a busy one and from a message
// that always fails. It is safe for concurrent use.
type streak struct {
	mu      sync.Mutex
	running map[*batch]time.Time // when each request began
	suspect string               // ID of the first message that has failed, or ""
	others  bool                 // a request without the suspect has failed too
}

func (s *streak) begin(b *batch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running == nil {
		s.running = map[*batch]time.Time{}
	}
	s.running[b] = time.Now()
}

func (s *streak) end(b *batch, r result) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.running, b)
	switch {
	case r == success, r == partial:
		s.suspect = ""
		s.others = false
	case r != failure:
	case s.suspect == "":
		s.suspect = b.leases[0].id
	case !slices.ContainsFunc(b.leases, func(l lease) bool { return l.id == s.suspect }):
		s.others = true
	}
}

// oneMessageFails reports whether a single message can explain all failures.
func (s *streak) oneMessageFails() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.others
}

// runsLongJob reports whether the worker is busy with a request that it has taken. After a failure, it more likely hangs.
func (s *streak) runsLongJob() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for b, began := range s.running {
		if b.sent.Load() && time.Since(began) >= longWait {
			return s.suspect == ""
		}
	}
	return false
}
