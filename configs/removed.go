package configs

import (
	"fmt"
	"strings"
)

// RemovedSetting explains what replaces a setting that no longer exists, or returns "" for any other name. The name is a
// key, a flag without its dashes, or an environment variable without EnvPrefix.
func RemovedSetting(name string) string {
	switch strings.NewReplacer(".", "_", "-", "_").Replace(strings.ToLower(name)) {
	case "cluster_nats", "cluster_nats_file", "cluster_nats_user_file", "cluster_nats_system_user_file",
		"cluster_allow_unsynced_log":
		return "an external NATS cluster can no longer store the log: remove this setting, " +
			"and run three nodes, one of which may be a witness, or set cluster.database_url"
	case "node_data":
		return renamed("storage.dir", "storage: {dir: DIR}")
	case "node_memory":
		return renamed("storage.in_memory", "storage: {in_memory: true}")
	case "cluster_node":
		return renamed("node.name", "node: {name: NAME}")
	case "cluster_shards":
		return renamed("cluster.shard_count", "cluster: {shard_count: NUMBER}")
	case "cluster_postgres", "cluster_mysql":
		return renamed("cluster.database_url", "cluster: {database_url: URL}")
	case "cluster_postgres_file", "cluster_mysql_file":
		return renamed("cluster.database_url_file", "cluster: {database_url_file: FILE}")
	case "mqtt_session_messages", "mqtt_session_size", "mqtt_session_overflow":
		return "sessions have no limit unless a policy sets one: remove this setting, and to keep a limit, write " +
			`"policies: [{name: sessions, match: '#', apply_to: durable, max_messages: NUMBER, overflow: drop-oldest}]"`
	}
	return ""
}

func renamed(key, line string) string {
	return fmt.Sprintf("this setting is now %s: write %q instead", key, line)
}
