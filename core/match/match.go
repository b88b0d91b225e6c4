// Package match matches topics against filters, and queue names against patterns.
//
// A topic is a sequence of possibly empty levels joined by '/'. Filters follow MQTT: '+' matches one level,
// and a final '#' matches zero or more, so "a/#" matches "a", "a/b" and "a/b/c". A filter that begins with a
// wildcard does not match system topics, which begin with '$'. Frontends translate other wildcard syntaxes to
// this one.
//
// A [Tree] is optimized for lookups: they take a read lock, visit only branches that can match, and do not
// allocate.
package match

import (
	"errors"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/leasemq/broker/internal/printable"
)

// Limits on topics and filters.
const (
	MaxBytes  = 65535 // bytes of UTF-8
	MaxLevels = 128
)

// Errors returned by CheckTopic and CheckFilter.
var (
	ErrTopic  = errors.New("topic is not valid")
	ErrFilter = errors.New("topic filter is not valid")
)

// CheckTopic returns ErrTopic unless topic is valid for publishing.
func CheckTopic(topic string) error {
	if !wellFormed(topic) || strings.ContainsAny(topic, "+#") {
		return ErrTopic
	}
	return nil
}

// CheckFilter returns ErrFilter if filter is invalid. Every valid topic is also a valid filter.
func CheckFilter(filter string) error {
	if !wellFormed(filter) {
		return ErrFilter
	}
	if strings.IndexByte(filter, '#') < 0 && strings.IndexByte(filter, '+') < 0 {
		return nil // fast path: most filters have no wildcards
	}
	for rest, more := filter, true; more; {
		var level string
		level, rest, more = strings.Cut(rest, "/")
		switch {
		case level == "#" && more, len(level) > 1 && strings.ContainsAny(level, "+#"):
			return ErrFilter
		}
	}
	return nil
}

// wellFormed reports whether name is UTF-8 within the limits, and has no control characters (MQTT 5.0, section 1.5.4).
func wellFormed(name string) bool {
	if name == "" || len(name) > MaxBytes || strings.Count(name, "/") >= MaxLevels {
		return false
	}
	for i := range len(name) {
		if c := name[i]; c < ' ' || c > '~' { // most names are printable ASCII, and need no decoding
			return utf8.ValidString(name) && !strings.ContainsFunc(name, printable.IsControl)
		}
	}
	return true
}

// Matches reports whether filter matches topic. Both must be valid.
func Matches(filter, topic string) bool {
	if hiddenFromWildcard(filter, topic) {
		return false
	}
	for {
		want, filterRest, filterMore := strings.Cut(filter, "/")
		if want == "#" {
			return true
		}
		have, topicRest, topicMore := strings.Cut(topic, "/")
		switch {
		case want != "+" && want != have:
			return false
		case !topicMore:
			return !filterMore || filterRest == "#"
		case !filterMore:
			return false
		}
		filter = filterRest
		topic = topicRest
	}
}

// hiddenFromWildcard reports whether topic starts with "$" and filter with a wildcard, which never matches such a topic.
func hiddenFromWildcard(filter, topic string) bool {
	return strings.HasPrefix(topic, "$") && (strings.HasPrefix(filter, "+") || strings.HasPrefix(filter, "#"))
}

// Seek lets a search of sorted topics skip those that cannot match filter. Given a topic that does not match, it returns
// a greater string, such that no topic between the two matches. If ok is false, no greater topic matches.
func Seek(filter, topic string) (next string, ok bool) {
	// The names that start with "a/" end before "a0". They do not follow "a" directly: "a-b" sorts in between.
	const afterSlash, afterDollar = string('/' + 1), string('$' + 1)
	if hiddenFromWildcard(filter, topic) {
		return afterDollar, true
	}
	for rest := topic; ; {
		parent := topic[:len(topic)-len(rest)] // the levels that match, each with its slash
		want, filterRest, filterMore := strings.Cut(filter, "/")
		have, topicRest, topicMore := strings.Cut(rest, "/")
		switch {
		case filterMore && topicMore && (want == "+" || want == have):
			filter = filterRest
			rest = topicRest
		case want == "+" && topicMore:
			return parent + have + afterSlash, true
		case want == "+":
			return topic + "\x00", true
		case rest < want && (!filterMore || filterRest == "#"):
			return parent + want, true
		case filterMore && rest < want+"/":
			return parent + want + "/", true
		case parent == "":
			return "", false
		default:
			return parent[:len(parent)-1] + afterSlash, true
		}
	}
}

// Tree is a trie that maps filters to sets of values. It is safe for concurrent use. The zero value is empty.
type Tree[V comparable] struct {
	mu    sync.RWMutex
	root  node[V]
	pairs int
}

// Insert stores v under filter, which must be valid. It returns false if v was already there.
func (t *Tree[V]) Insert(filter string, v V) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := &t.root
	at := &n.here
	for rest, more := filter, true; more; {
		var level string
		level, rest, more = strings.Cut(rest, "/")
		if level == "#" {
			at = &n.below
			break
		}
		n = n.ensureChild(level)
		at = &n.here
	}
	if !at.add(v) {
		return false
	}
	t.pairs++
	return true
}

// Remove removes v from the values stored under filter, and reports whether v was there.
func (t *Tree[V]) Remove(filter string, v V) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.root.remove(filter, true, v) {
		return false
	}
	t.pairs--
	return true
}

// Len returns the number of filter-value pairs.
func (t *Tree[V]) Len() int {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.pairs
}

// Append appends to dst the values of all filters that match topic, which must be valid. A value appears once
// per matching filter.
func (t *Tree[V]) Append(dst []V, topic string) []V {
	t.mu.RLock()
	defer t.mu.RUnlock()
	n := &t.root
	if !strings.HasPrefix(topic, "$") {
		return n.match(dst, topic, true)
	}
	level, rest, more := strings.Cut(topic, "/")
	if n = n.child(level); n != nil {
		dst = n.match(dst, rest, more)
	}
	return dst
}

// Glob reports whether a queue name matches pattern, in which * stands for any text, including none.
func Glob(pattern, name string) bool {
	first, rest, wild := strings.Cut(pattern, "*")
	if !wild {
		return pattern == name
	}
	name, ok := strings.CutPrefix(name, first)
	for ok && wild {
		if first, rest, wild = strings.Cut(rest, "*"); !wild {
			return strings.HasSuffix(name, first)
		}
		_, name, ok = strings.Cut(name, first)
	}
	return ok
}
