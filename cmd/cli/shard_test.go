package cli

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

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
