package pace

import "time"

const (
	minimumRounds = 5  // rounds of which Series.Min takes the minimum
	replyRounds   = 3  // a probe is lost if it has no reply after this many rounds
	lossRounds    = 16 // rounds that a Series remembers
	minLost       = 4  // fewer lost probes prove nothing
	// Burst is the number of probes to send per round while a Series is Lossy. Otherwise, one is enough.
	Burst = 16
)

// Series holds the recent results of one kind of probe. The zero value is empty.
type Series struct {
	rounds [lossRounds]round // newest first
}

type round struct {
	sent, replies int
	shortest      time.Duration // of the replies that arrived in this round
}

// Begin starts a round in which the given number of probes is sent.
func (s *Series) Begin(sent int) {
	copy(s.rounds[1:], s.rounds[:])
	s.rounds[0] = round{sent: sent}
}

// Add records the duration of a probe that was sent age rounds ago.
func (s *Series) Add(age int, took time.Duration) {
	if age >= 0 && age < lossRounds {
		s.rounds[age].replies++
		s.rounds[0].shortest = Shorter(s.rounds[0].shortest, max(took, 1))
	}
}

// Min returns the shortest recent duration, or 0 if there is none.
func (s *Series) Min() (d time.Duration) {
	for _, r := range s.rounds[:minimumRounds] {
		d = Shorter(d, r.shortest)
	}
	return d
}

// Impaired reports whether there is any recent sign of delay or loss, however brief.
func (s *Series) Impaired() bool {
	return max(s.rounds[0].shortest, s.rounds[1].shortest, s.rounds[2].shortest) > networkMargin || s.Loss() > 0
}

// Lossy reports whether replies arrive, but one was recently missing.
func (s *Series) Lossy() bool {
	for _, r := range s.rounds[replyRounds:] {
		if r.replies < r.sent {
			return s.Min() > 0
		}
	}
	return false
}

// Loss returns the share of lost probes. It counts only bursts that were partly answered, and only if there were several,
// so that a restart or a partition does not look like a bad link.
func (s *Series) Loss() float64 {
	sent := 0
	lost := 0
	affected := 0
	for _, r := range s.rounds[replyRounds:] {
		if r.sent > 1 && r.replies > 0 {
			missing := max(r.sent-r.replies, 0)
			sent = sent + r.sent
			lost = lost + missing
			affected = affected + min(missing, 1)
		}
	}
	if lost < minLost || affected <= 2 {
		return 0
	}
	return float64(lost) / float64(sent)
}

// Shorter returns the shorter of two durations, of which 0 means unknown.
func Shorter(a, b time.Duration) time.Duration {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}
