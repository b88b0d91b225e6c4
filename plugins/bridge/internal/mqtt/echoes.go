package mqtt

import (
	"sync"
	"time"

	"github.com/eclipse/paho.golang/packets"
	"github.com/zeebo/xxh3"
)

// A message is remembered for at least echoInterval, unless maxEchoes newer ones are waiting too.
const (
	echoInterval = time.Minute
	maxEchoes    = 100_000
)

// echoes recognizes the bridge's own messages, by topic and payload, when a remote without No Local sends them back. If it
// takes another client's equal message for the echo, the echo is delivered in its place. The zero value is ready to use,
// and safe for concurrent use.
type echoes struct {
	mu           sync.Mutex
	newer, older map[xxh3.Uint128]int // how many echoes of each message are expected
	rotatedAt    time.Time
}

func echoKey(p *packets.Publish) xxh3.Uint128 {
	return xxh3.Hash128Seed(p.Payload, xxh3.HashString(p.Topic))
}

// expect remembers a message that is about to be sent.
func (e *echoes) expect(p *packets.Publish, now time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.rotateLocked(now)
	e.newer[echoKey(p)]++
}

// take reports whether a message is an expected echo, and then no longer expects it.
func (e *echoes) take(p *packets.Publish, now time.Time) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.rotateLocked(now)
	key := echoKey(p)
	for _, expected := range []map[xxh3.Uint128]int{e.older, e.newer} {
		switch n := expected[key]; n {
		case 0:
			continue
		case 1:
			delete(expected, key)
		default:
			expected[key] = n - 1
		}
		return true
	}
	return false
}

func (e *echoes) rotateLocked(now time.Time) {
	if now.Sub(e.rotatedAt) >= echoInterval || len(e.newer) >= maxEchoes {
		e.older, e.newer, e.rotatedAt = e.newer, map[xxh3.Uint128]int{}, now
	}
}
