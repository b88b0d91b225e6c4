package audit

import (
	"net"
	"net/netip"
	"time"
)

// Limits on the failed logins and denials that are written in each interval.
const (
	interval     = 10 * time.Second
	maxRepeats   = 10 // identical entries from one source
	maxPerSource = 30 // all entries from one source
	// Once softLimit entries of one Kind have been written in an interval, further entries of that Kind are written
	// only for sources that have no entry yet.
	softLimit = 300
	// hardLimit caps the entries of one Kind from all sources together. It also bounds the limiter's memory.
	hardLimit = 1000
)

// A source identifies where entries come from. Each source has its own rate limit, so that a flood of entries from one
// attacker cannot suppress the entries about other attackers.
type source struct {
	Counter
	network netip.Prefix
	user    string // empty for failed logins, so that an attacker cannot evade the limit by varying the name
}

// An event holds the fields that are compared to decide whether an entry is a repeat of an earlier one.
type event struct {
	source
	user, action, resource string
}

// limiter counts the entries written in the current interval.
type limiter struct {
	start      time.Time
	kinds      map[Kind]int
	sources    map[source]int
	events     map[event]int
	suppressed int
}

// allow reports whether the rate limit lets e be written. For an allowed entry, the second result is the number of
// entries suppressed since the previous allowed entry.
func (l *limiter) allow(now time.Time, e *Entry) (ok bool, suppressed int) {
	if now.Sub(l.start) >= interval {
		l.start = now
		l.kinds = map[Kind]int{}
		l.sources = map[source]int{}
		l.events = map[event]int{}
	}
	from := source{Counter: Counter{e.Kind, e.Protocol}, network: network(e.Remote)}
	if e.Kind == Denied {
		from.user = e.User
	}
	key := event{from, e.User, e.Action, e.Resource}
	total := l.kinds[e.Kind]
	written := l.sources[from]
	overSoftLimit := total >= softLimit && written > 0
	if l.events[key] >= maxRepeats || written >= maxPerSource || overSoftLimit || total >= hardLimit {
		l.suppressed++
		return false, 0
	}
	l.kinds[e.Kind]++
	l.sources[from]++
	l.events[key]++
	suppressed = l.suppressed
	l.suppressed = 0
	return true, suppressed
}

// network returns the client's IPv4 address or IPv6 /64 network. It returns the zero value for other addresses.
func network(remote net.Addr) netip.Prefix {
	if remote == nil {
		return netip.Prefix{}
	}
	parsed, _ := netip.ParseAddrPort(remote.String())
	ip := parsed.Addr().Unmap()
	return netip.PrefixFrom(ip, min(ip.BitLen(), 64)).Masked()
}
