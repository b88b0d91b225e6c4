package configs

import "strings"

// RemovedSetting explains what replaces a setting that no longer exists, or returns "" for any other name. The name is a
// key, a flag without its dashes, or an environment variable without EnvPrefix.
func RemovedSetting(name string) string {
	switch strings.NewReplacer(".", "_", "-", "_").Replace(strings.ToLower(name)) {
	case "cluster_nats", "cluster_nats_file", "cluster_nats_user_file", "cluster_nats_system_user_file",
		"cluster_allow_unsynced_log":
		return "an external NATS cluster can no longer store the log: remove this setting, " +
			"and run three nodes, one of which may be a witness, or set cluster.database_url"
	}
	return ""
}
