package configs_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/leasemq/broker/configs"
)

func TestRemovedKeyNamesItsReplacementInEverySource(t *testing.T) {
	const value = "mysql://app:hunter2@db/app"
	for key, replacement := range map[string]string{
		"cluster.node":          "node.name",
		"node.data":             "storage.dir",
		"node.memory":           "storage.in_memory",
		"cluster.sync":          "cluster.ack",
		"cluster.shards":        "cluster.shard_count",
		"cluster.mysql":         "cluster.database_url",
		"cluster.postgres_file": "cluster.database_url_file",
		"drain.timeout":         "delete it",
		"storage.profile":       "node.memory_limit",
	} {
		section, name, _ := strings.Cut(key, ".")
		variable := strings.ToUpper("broker_" + section + "_" + name)
		c := configs.Default(sections()...)
		errs := map[string]error{
			"Config.Set": c.Set(key, value),
			"flag":       c.CheckRemovedFlag(section + "-" + strings.ReplaceAll(name, "_", "-")),
		}
		for source, s := range map[string]configs.Sources{
			"file":          {File: write(t, "a.yaml", fmt.Sprintf("%s: {%s: %q, typo: 1}", section, name, value))},
			"dotted key":    {File: write(t, "b.yaml", key+": "+value)},
			"variable":      {Environ: []string{variable + "=" + value}},
			"file variable": {Environ: []string{variable + "_FILE=/run/value"}},
			"--set":         {Set: []string{key + "=" + value}},
		} {
			_, errs[source] = tryLoad(s)
		}
		for source, err := range errs {
			_, advice, _ := strings.Cut(fmt.Sprint(err), " was removed; ")
			if !strings.Contains(advice, replacement) || strings.Contains(fmt.Sprint(err), "hunter2") {
				t.Errorf("%s in %s: got %v, want an error with %q and without the value", key, source, err, replacement)
			}
		}
	}
}

func TestRemovedVariableNamesTheNewVariable(t *testing.T) {
	for old, want := range map[string]string{
		"BROKER_NODE_DATA":          "(BROKER_STORAGE_DIR)",
		"BROKER_NODE_DATA_FILE":     "(BROKER_STORAGE_DIR_FILE)",
		"BROKER_CLUSTER_MYSQL_FILE": "(BROKER_CLUSTER_DATABASE_URL_FILE)",
	} {
		_ = wantLoadError(t, configs.Sources{Environ: []string{old + "=x"}}, want)
	}
}
