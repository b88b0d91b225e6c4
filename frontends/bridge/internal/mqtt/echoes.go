package mqtt

import (
	"strings"
	"sync"
	"time"

	"github.com/eclipse/paho.golang/packets"
	"github.com/zeebo/xxh3"
)

// A message is remembered for at least echoInterval, unless its topic prefix has most of maxEchoes waiting messages.
const (
	echoInterval = time.Minute
	maxEchoes    = 100_000
	echoLevels   = 5 // leading topic levels that distinguish prefixes
)

// echoes recognizes the bridge's own messages, by topic and payload, when a remote without No Local sends them back. If it
// takes another client's equal message for the echo, the echo is delivered in its place. The zero value is ready to use,
// and safe for concurrent use.
type echoes struct {
	mu           sync.Mutex
	newer, older echoTable
	rotatedAt    time.Time
	excess       echoTable // the entries most recently evicted from newer
	excessAt     time.Time
}

type echoTable map[xxh3.Uint128]expectedEcho

type expectedEcho struct {
	count    int32
	prefixes [echoLevels]uint32 // hashes of the topic's first level, its first two levels, and so on
}

func prefixHashes(topic string) (hashes [echoLevels]uint32) {
	var hash uint64
	for i := range hashes {
		var level string
		level, topic, _ = strings.Cut(topic, "/")
		hash = xxh3.HashStringSeed(level, hash)
		hashes[i] = uint32(hash)
	}
	return hashes
}

// split separates the longest topic prefix that has more than half of the entries from the rest. A stored message does
// not name its user, but an ACL confines users to prefixes.
func (t echoTable) split() (majority, rest echoTable) {
	rest = echoTable{}
	half := len(t) / 2
	for level := range echoLevels {
		counts := map[uint32]int{}
		found := false
		for _, echo := range t {
			counts[echo.prefixes[level]]++
			found = found || counts[echo.prefixes[level]] > half
		}
		if !found {
			break
		}
		for key, echo := range t {
			if counts[echo.prefixes[level]] <= half {
				rest[key] = echo
				delete(t, key)
			}
		}
	}
	return t, rest
}

func echoKey(p *packets.Publish) xxh3.Uint128 {
	return xxh3.Hash128Seed(p.Payload, xxh3.HashString(p.Topic))
}

// expect remembers a message that is about to be sent.
func (e *echoes) expect(p *packets.Publish, now time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.rotateLocked(now)
	key := echoKey(p)
	e.newer[key] = expectedEcho{e.newer[key].count + 1, prefixHashes(p.Topic)}
}

// take reports whether a message is an expected echo, and then no longer expects it.
func (e *echoes) take(p *packets.Publish, now time.Time) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.rotateLocked(now)
	key := echoKey(p)
	for _, expected := range []echoTable{e.excess, e.older, e.newer} {
		switch echo := expected[key]; echo.count {
		case 0:
			continue
		case 1:
			delete(expected, key)
		default:
			echo.count--
			expected[key] = echo
		}
		return true
	}
	return false
}

func (e *echoes) rotateLocked(now time.Time) {
	if now.Sub(e.rotatedAt) >= echoInterval {
		e.older = e.newer
		e.newer = echoTable{}
		e.rotatedAt = now
	}
	if len(e.newer) >= maxEchoes {
		e.excess, e.newer = e.newer.split()
		e.excessAt = now
	} else if now.Sub(e.excessAt) >= echoInterval {
		e.excess = nil
	}
}
