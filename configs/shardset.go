package configs

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
)

// ShardSet is the "shards" setting of a queue: every shard, or the listed ones. The zero value selects shard 0.
//
// Its text form is "all" or a comma-separated list such as "0,2". YAML and JSON use "all" or an array of numbers.
type ShardSet struct {
	All  bool
	List []int // ascending, without repeats; empty if All is set
}

// MarshalText implements [encoding.TextMarshaler].
func (s ShardSet) MarshalText() ([]byte, error) {
	if s.All {
		return []byte("all"), nil
	}
	items := make([]string, len(s.List))
	for i, shard := range s.List {
		items[i] = strconv.Itoa(shard)
	}
	return []byte(strings.Join(items, ",")), nil
}

// UnmarshalText implements [encoding.TextUnmarshaler]. The numbers may be in any order, and may be enclosed in brackets
// as in YAML.
func (s *ShardSet) UnmarshalText(text []byte) error {
	if all := string(text) == "all"; all || len(text) == 0 {
		*s = ShardSet{All: all}
		return nil
	}
	items := string(text)
	if strings.HasPrefix(items, "[") && strings.HasSuffix(items, "]") {
		items = items[1 : len(items)-1]
	}
	var list []int
	for item := range strings.SplitSeq(items, ",") {
		shard, err := strconv.ParseUint(strings.TrimSpace(item), 10, 16)
		if err != nil {
			return fmt.Errorf(`%.40q is not a shard number: use "all" or a list of numbers from 0 to %d`,
				item, math.MaxUint16)
		}
		list = append(list, int(shard))
	}
	slices.Sort(list)
	for i := 1; i < len(list); i++ {
		if list[i] == list[i-1] {
			return fmt.Errorf("shard %d is listed twice", list[i])
		}
	}
	*s = ShardSet{List: list}
	return nil
}

// Value returns s as it appears in YAML and JSON: the string "all" or a []any that is not nil.
func (s ShardSet) Value() any {
	if s.All {
		return "all"
	}
	items := make([]any, len(s.List))
	for i, shard := range s.List {
		items[i] = shard
	}
	return items
}

// shards rejects a queue that needs a shard other than 0 on a broker that can never have one.
func (k *checker) shards(c Config, key string, q Queue) {
	if s := q.Shards; s != nil && !c.Clustered() && len(s.List) > 0 && slices.Max(s.List) > 0 {
		k.fail(key+".shards", "a standalone broker has no shard %d: use all, or remove this setting",
			slices.Max(s.List))
	}
}
