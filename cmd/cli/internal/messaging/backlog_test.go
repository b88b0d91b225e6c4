package messaging

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"sync/atomic"
	"testing"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
)

func TestRemovingQueuesThatSendToEachOther(t *testing.T) {
	for _, changed := range []bool{false, true} {
		var version, deleted atomic.Int64 // each deletion changes what sends to the other queue
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			current := fmt.Sprint(version.Load() + deleted.Load())
			wanted := r.URL.Query().Get("if_removal")
			w.Header().Set("Content-Type", "application/json")
			switch {
			case r.Method == http.MethodGet:
				fmt.Fprintf(w, `{"removal":{"version":%s}}`, current)
			case wanted != "" && wanted != current:
				w.WriteHeader(http.StatusConflict)
			default:
				deleted.Add(1)
				w.WriteHeader(http.StatusNoContent)
			}
		}))
		defer server.Close()
		cmd := &cobra.Command{}
		r := queueRemover{command.Streams{Err: io.Discard}, command.AddClient(cmd), map[string]url.Values{}}
		cmd.SetArgs([]string{"--admin", server.URL})
		cmd.SetOut(io.Discard)
		cmd.SetErr(io.Discard)
		cmd.RunE = func(cmd *cobra.Command, _ []string) error {
			for _, name := range []string{"work", "dead"} {
				if err := r.announce(cmd, name); err != nil {
					return err
				}
			}
			if changed {
				version.Add(1)
			}
			if err := r.remove(cmd, "work"); err != nil {
				return err
			}
			return r.remove(cmd, "dead")
		}
		err := cmd.ExecuteContext(t.Context())
		if !changed && (err != nil || deleted.Load() != 2) {
			t.Errorf("got %v after %d deletions, want both queues deleted", err, deleted.Load())
		}
		if changed && (!command.HasExitCode(err, command.ExitConflict) || deleted.Load() != 0) {
			t.Errorf("got %v after %d deletions, want a conflict and none", err, deleted.Load())
		}
	}
}
