package node_test

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/node/offline"
)

func TestCopiesOfAStoreStayWithTheirShard(t *testing.T) {
	t.Parallel()
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	path := func(name string) string { return filepath.Join(dir, name) }
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(run(t, broker.Data(path("backup"))).Close())
	must(restoreTo(path("home"), "a").FromDirectory(t.Context(), path("backup")))
	must(restoreTo(path("other"), "b").FromDirectory(t.Context(), path("backup")))
	must(os.WriteFile(path("backup/SHARD"), []byte("2\n"), 0o600))
	must(restoreTo(path("restored"), "a").FromDirectory(t.Context(), path("backup")))
	if err := restoreTo(path("alone"), "").FromDirectory(t.Context(), path("backup")); err == nil || !strings.Contains(err.Error(), "--node") {
		t.Errorf("restore of shard 2 for a standalone broker: %v, want an error about --node", err)
	}
	_, err := offline.Salvage(t.Context(), path("backup"), path("salvaged"), log)
	must(err)

	inShard := func(shard string) []string {
		return []string{"node.name=a", "cluster.join=127.0.0.1:1", "cluster.shard=" + shard}
	}
	for _, tt := range []struct {
		dir, want string
		settings  []string
	}{
		{"backup", "data of shard 2", nil},
		{"salvaged", "data of shard 2", nil},
		{"restored", "data of shard 2", inShard("0")},
		{"restored", "data of shard 2", inShard("1")},
		{"home", "data of shard 0", inShard("2")},
		{"home", `cluster broker "a"`, nil},
		{"home", `cluster broker "a"`, append(inShard("0"), "cluster.witness=true")},
		{"other", `cluster broker "b"`, inShard("0")},
	} {
		options := []broker.Option{broker.Data(path(tt.dir)), broker.WithLogger(log)}
		for _, s := range tt.settings {
			key, value, _ := strings.Cut(s, "=")
			options = append(options, broker.Set(key, value))
		}
		n, err := broker.Run(t.Context(), options...)
		if err == nil {
			must(n.Close())
		}
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("start on %s with %q: %v, want an error about %q", tt.dir, tt.settings, err, tt.want)
		}
	}
}
