package cli

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/admin"
)

func TestQueueShowListsEveryPartition(t *testing.T) {
	q := admin.Queue{Placement: &admin.Placement{
		Partitions: []int{0, 2}, Counts: []admin.PartitionCounts{{Shard: 2, Messages: 6, Ready: 3, InFlight: 2, Delayed: 1}},
	}}
	var out strings.Builder
	if err := showQueue(&output{w: &out}, q); err != nil {
		t.Fatal(err)
	}
	want := "on shard 0 unknown on shard 2 6 (3 ready, 2 in flight, 1 delayed)"
	if !strings.Contains(strings.Join(strings.Fields(out.String()), " "), want) {
		t.Errorf("the output lacks %q:\n%s", want, &out)
	}
}

func TestInterruptedDrainSaysWhetherItContinues(t *testing.T) {
	for interruptedMethod, want := range map[string]string{
		http.MethodPost: "interrupted; shard 1 may have started to drain; see 'broker shard ls'",
		http.MethodGet:  "interrupted; shard 1 continues to drain; repeat the command to follow its progress",
	} {
		ctx, interrupt := context.WithCancel(t.Context())
		server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if r.Method == interruptedMethod {
				interrupt()
				<-r.Context().Done()
			}
		}))
		var stderr strings.Builder
		code := run(ctx, []string{"shard", "drain", "1", "--admin", server.URL}, streams{nil, io.Discard, &stderr})
		interrupt()
		server.Close()
		if code != exitError || !strings.Contains(stderr.String(), want) {
			t.Errorf("interrupted during %s: got exit code %d and %q, want %q", interruptedMethod, code, &stderr, want)
		}
	}
}
