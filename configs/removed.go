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
	return append([]removedKey{
		{"cluster.node", "use node.name"},
		{"node.data", "use storage.dir"},
		{"node.memory", "use storage.in_memory"},
		{"cluster.sync", "use cluster.ack"},
		{"cluster.shards", "use cluster.shard_count"},
		{"cluster.postgres", "use cluster.database_url"},
		{"cluster.postgres_file", "use cluster.database_url_file"},
		{"cluster.mysql", "use cluster.database_url"},
		{"cluster.mysql_file", "use cluster.database_url_file"},
		{"auto_create_queue", `move its settings to the last entry of policies: {match: ">", apply_to: [auto-created], ...}; add durable to apply_to for stored subscriptions`},
		{"drain.timeout", "delete it: shutdown always waits up to 4s for pending responses"},
		{"storage.profile", "the store's caches follow node.memory_limit: set that to 4GiB or more for the largest ones"},
	}, removedProtocolKeys()...)
}

// removedProtocolKeys lists the keys of single protocols that a shared key or a policy replaces.
func removedProtocolKeys() []removedKey {
	const (
		buffers     = ` in a policy with match: ">" and apply_to: [non-durable, temporary]`
		mqttBuffers = ` in a policy with match: "mqtt/#" and apply_to: [non-durable]`
		sessions    = ` in a policy with match: "mqtt/#" and apply_to: [durable]`
		groups      = `, and with match: "share/#" for shared subscriptions`
	)
	removed := []removedKey{
		{"mqtt.max_packet", "use max_message_size"},
		{"mqtt.queue_messages", "set max_messages" + mqttBuffers},
		{"mqtt.queue_size", "set max_size" + mqttBuffers},
		{"mqtt.session_messages", "set max_messages" + sessions + groups},
		{"mqtt.session_size", "set max_size" + sessions + groups},
		{"mqtt.session_overflow", "set overflow" + sessions},
		{"mqtt.ws_origins", "use allowed_origins"},
		{"stomp.ws_origins", "use allowed_origins"},
		{"sqs.cors_origins", "use allowed_origins"},
		{"sqs.limits", "use sqs.validation"},
		{"openwire.max_inactivity", "use idle_timeout"},
		{"amqp.max_inactivity", "use idle_timeout, with twice the value"},
	}
	for _, section := range []string{"stomp.", "openwire.", "amqp."} {
		removed = append(removed, []removedKey{
			{section + "max_body", "use max_message_size"},
			{section + "auto_create", "use auto_create"},
			{section + "ack_timeout", "use ack_timeout"},
			{section + "sticky_groups", "use sticky_groups"},
			{section + "populate_user_id", "use populate_user_id"},
			{section + "topic_messages", "set max_messages" + buffers},
			{section + "topic_size", "set max_size" + buffers},
			{section + "slow_subscriber", "set overflow" + buffers},
		}...)
	}
	return removed
}

// removedQueueKeys lists the removed keys of an entry under "queues" or "policies".
func removedQueueKeys() []removedKey {
	return []removedKey{
		{"move_to", "use forward_to"},
	}
}

// CheckRemovedQueueSetting returns an error that names the replacement if key is a queue setting that was removed.
func CheckRemovedQueueSetting(key string) error {
	for _, r := range removedQueueKeys() {
		if key == r.key {
			return fmt.Errorf("%s was removed; %s", r.key, r.advice)
		}
	}
	return nil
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

// CheckRemovedQueueFlag is like [Config.CheckRemovedFlag] for the flags of queue settings.
func CheckRemovedQueueFlag(name string) error {
	for _, r := range removedQueueKeys() {
		if f, ok := r.replacement(QueueFields()); ok && name == flagName(r.key) {
			return fmt.Errorf("flag --%s was removed; use --%s", name, flagName(f.Key))
		}
	}
	return nil
}
