package configs

import (
	"fmt"
	"slices"
	"strings"
)

// removedKey is a key that no longer exists. Setting it is an error in every source, because a node that ignored it
// could, for example, start on the wrong data directory.
type removedKey struct {
	key    string
	advice string // what to do instead; a key that was only renamed has exactly "use NEW_KEY"
}

// removedKeys lists the removed keys of the node and of the standard plugins. An entry also covers the keys below it.
func removedKeys() []removedKey {
	return []removedKey{
		{"cluster.node", "use node.name"},
		{"node.data", "use storage.dir"},
		{"node.memory", "use storage.in_memory"},
		{"cluster.sync", "use cluster.ack"},
		{"cluster.shards", "use cluster.shard_count"},
		{"cluster.postgres", "use cluster.database_url"},
		{"cluster.postgres_file", "use cluster.database_url_file"},
		{"cluster.mysql", "use cluster.database_url"},
		{"cluster.mysql_file", "use cluster.database_url_file"},
		{"drain.timeout", "delete it: shutdown always waits up to 4s for pending responses"},
		{"storage.profile", "the store's caches follow node.memory_limit: set that to 4GiB or more for the largest ones"},
	}
}

// removedQueueKeys lists the removed keys of an entry under "queues" or "policies".
func removedQueueKeys() []removedKey {
	return []removedKey{
		{"move_to", "use forward_to"},
	}
}

// removedKeyError returns the error for an unknown key that was removed, and nil for any other unknown key. The parent
// is the path of the enclosing entry, such as "queues.orders.", or empty at the top level.
func removedKeyError(parent, key string) error {
	var removed []removedKey
	switch {
	case parent == "":
		removed = removedKeys()
	case strings.HasPrefix(parent, "queues."), strings.HasPrefix(parent, "policies["):
		removed = removedQueueKeys()
	}
	for _, r := range removed {
		if key == r.key || isBelow(key, r.key) {
			return fmt.Errorf("%s%s was removed; %s", parent, r.key, r.advice)
		}
	}
	return nil
}

// hasRemovedKeys reports whether the top-level section with the given name contained a key that was removed.
func hasRemovedKeys(section string) bool {
	return slices.ContainsFunc(removedKeys(), func(r removedKey) bool { return isBelow(r.key, section) })
}

// replacement returns the setting that r was renamed to, if there is one.
func (r removedKey) replacement(fields []Field) (Field, bool) {
	return findField(fields, strings.TrimPrefix(r.advice, "use "))
}

// removedVariableError returns the error for an unknown environment variable whose key was removed, and nil for any
// other.
func removedVariableError(name string, fields []Field) error {
	for _, suffix := range []string{"", "_FILE"} {
		for _, r := range removedKeys() {
			if name != envName(r.key)+suffix {
				continue
			}
			if f, ok := r.replacement(fields); ok {
				r.advice += " (" + f.Env + suffix + ")"
			}
			return fmt.Errorf("environment %s: %s was removed; %s", name, r.key, r.advice)
		}
	}
	return nil
}

// CheckRemovedFlag returns an error that names the replacement if an unknown flag, given without its dashes, belongs to
// a key that was removed.
func (c Config) CheckRemovedFlag(name string) error {
	for _, r := range removedKeys() {
		if name != flagName(r.key) {
			continue
		}
		if f, ok := r.replacement(c.Fields()); ok && f.Flag != "" {
			r.advice += " (--" + f.Flag + ")"
		}
		return fmt.Errorf("flag --%s: %s was removed; %s", name, r.key, r.advice)
	}
	return nil
}
