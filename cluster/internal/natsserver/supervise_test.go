package natsserver

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
)

func TestFailedProgressWriteIsRetried(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "missing")
	v := &supervisor{
		s:        &Server{o: Options{Dir: dir}, dirs: &dirSyncer{}},
		progress: progress{Groups: map[string]groupProgress{}},
	}
	groups := map[string]server.RaftzGroup{metaGroup: {Term: 7}}
	if _, err := v.record(groups); err == nil {
		t.Fatal("the write to a missing directory succeeded")
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := v.record(groups); err != nil {
		t.Fatal(err)
	}
	saved, err := readProgress(dir)
	if err != nil || saved.Groups[metaGroup].Term != 7 {
		t.Fatalf("saved progress = %+v, %v; want term 7", saved, err)
	}
}
