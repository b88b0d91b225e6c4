package settings

import (
	"fmt"
	"math"
	"slices"

	"github.com/dchest/siphash"
)

const (
	// HomeShard is the shard that holds the queue catalog, topics, internal queues and records. A broker without
	// sharding is the home shard.
	HomeShard = 0
	// MaxShard is the highest shard number.
	MaxShard = math.MaxUint16
)

// ShardSet is the "shards" setting of a queue: every shard, or the listed ones. The zero value selects the home shard.
type ShardSet struct {
	All  bool  `json:"all,omitzero"`
	List []int `json:"list,omitzero"` // ascending, without repeats; empty if All is set
}

// IsZero reports whether the setting is absent.
func (s ShardSet) IsZero() bool { return !s.All && len(s.List) == 0 }

// Equal reports whether s and other are the same setting.
func (s ShardSet) Equal(other ShardSet) bool {
	return s.All == other.All && slices.Equal(s.List, other.List)
}

func (s ShardSet) check() error {
	for i, shard := range s.List {
		ascending := i == 0 || shard > s.List[i-1]
		if s.All || shard < 0 || shard > MaxShard || !ascending {
			return fmt.Errorf(`%w: shards must be "all" or distinct ascending numbers from 0 to %d, got %v`,
				ErrInvalidConfig, MaxShard, s.List)
		}
	}
	return nil
}

// Placement lists the shards that hold a queue's messages. The part of a queue on one shard is called a partition.
// Both lists are ascending and must not be modified.
type Placement struct {
	// Sends lists the shards that take new messages. For a FIFO queue, the list never changes.
	Sends []int `json:"sends"`
	// Partitions lists the shards that consumers receive from. It includes Sends, and also the shards that may hold
	// earlier messages or dead letters.
	Partitions []int `json:"partitions"`
	// ChangedAt is the time at which Sends last changed, in Unix milliseconds. It is 0 if Sends has never changed, or
	// if the queue is only on the home shard.
	ChangedAt int64 `json:"changed_at,omitzero"`
}

// HomePlacement returns the placement of a queue whose record has none.
func HomePlacement() Placement {
	return Placement{Sends: []int{HomeShard}, Partitions: []int{HomeShard}}
}

// HomeOnly reports whether the home shard has the only partition.
func (p Placement) HomeOnly() bool { return len(p.Partitions) == 1 && p.Partitions[0] == HomeShard }

// Partitioned reports whether the queue has more than one partition.
func (p Placement) Partitioned() bool { return len(p.Partitions) > 1 }

// ShardOf returns the shard that stores a message group of a FIFO queue.
func (p Placement) ShardOf(group string) int { return p.ShardOfHash(GroupHash(group)) }

// ShardOfHash is like ShardOf, for the result of GroupHash.
func (p Placement) ShardOfHash(hash uint64) int { return p.Sends[hash%uint64(len(p.Sends))] }

// Equal reports whether p and other list the same shards.
func (p Placement) Equal(other Placement) bool {
	return slices.Equal(p.Sends, other.Sends) && slices.Equal(p.Partitions, other.Partitions)
}

// GroupHash returns the number of the lane that holds a message group. Two groups with the same hash share a lane, and
// each group still stays in order.
//
// The result is written to storage, so the SipHash key must never change.
func GroupHash(group string) uint64 {
	return siphash.Hash(0x6c656173656d7121, 0x67726f75702d6b31, []byte(group))
}
