package bridge

import (
	"hash/maphash"
	"maps"
	"strings"
)

const (
	// branchLevels is the number of leading topic levels that divide a link's held topics into branches.
	branchLevels = 5
	// branchReserve is the number of held topics that a branch must leave to the rest of its parent.
	branchReserve = maxHeldTopics / (2 * branchLevels)
	branchBuckets = 1 << 13
)

// branches keeps the refused topics under one prefix from using up maxHeldTopics. A stored message does not name its user, but
// an ACL confines users to prefixes. A branch that reaches its share is closed: the link tries no further topics in it.
//
// Branches are counted by hash, so that memory does not depend on their number.
type branches struct {
	seed   maphash.Seed
	counts [branchLevels][branchBuckets]int32
	paths  map[uint64]branchPath // by the key of each held topic
	closed map[uint64]int        // the level of each closed branch, by its hash
}

// branchPath lists the buckets in which a topic is counted.
type branchPath struct {
	levels  uint8
	buckets [branchLevels]uint16
}

func newBranches() *branches {
	return &branches{seed: maphash.MakeSeed(), paths: map[uint64]branchPath{}, closed: map[uint64]int{}}
}

// of returns the hashes of the branches that contain a topic, the largest first, and their number.
func (b *branches) of(topic string) (hashes [branchLevels]uint64, levels int) {
	for end := 0; levels < branchLevels; levels++ {
		slash := strings.IndexByte(topic[end:], '/')
		if slash < 0 {
			break
		}
		end += slash + 1
		hashes[levels] = maphash.String(b.seed, topic[:end])
	}
	return hashes, levels
}

func (b *branches) full(level int, hash uint64) bool {
	return int(b.counts[level][hash%branchBuckets]) >= maxHeldTopics-(level+1)*branchReserve
}

// add counts a held topic, unless it is counted already.
func (b *branches) add(key uint64, topic string) {
	if _, counted := b.paths[key]; counted {
		return
	}
	hashes, levels := b.of(topic)
	path := branchPath{levels: uint8(levels)}
	for level, hash := range hashes[:levels] {
		path.buckets[level] = uint16(hash % branchBuckets)
		b.counts[level][path.buckets[level]]++
		if b.full(level, hash) {
			b.closed[hash] = level
		}
	}
	b.paths[key] = path
}

// remove undoes add, and opens the branches that then have room.
func (b *branches) remove(key uint64) {
	path := b.paths[key]
	delete(b.paths, key)
	for level, bucket := range path.buckets[:path.levels] {
		b.counts[level][bucket]--
	}
	maps.DeleteFunc(b.closed, func(hash uint64, level int) bool { return !b.full(level, hash) })
}

// isOpen reports whether a topic is in no closed branch.
func (b *branches) isOpen(topic string) bool {
	if len(b.closed) == 0 {
		return true
	}
	hashes, levels := b.of(topic)
	for _, hash := range hashes[:levels] {
		if _, closed := b.closed[hash]; closed {
			return false
		}
	}
	return true
}
