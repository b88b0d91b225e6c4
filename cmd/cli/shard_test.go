package cli

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/leasemq/broker/cluster/router"
	"github.com/leasemq/broker/cluster/router/routertest"
	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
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
		code := run(ctx, []string{"shard", "drain", "1", "--admin", server.URL}, command.Streams{In: nil, Out: io.Discard, Err: &stderr})
		interrupt()
		server.Close()
		if code != command.ExitError || !strings.Contains(stderr.String(), want) {
			t.Errorf("interrupted during %s: got exit code %d and %q, want %q", interruptedMethod, code, &stderr, want)
		}
	}
}

// slowShards connects the admin API to a router. The first two requests for each change exceed their time limit.
type slowShards struct {
	admin.Shards
	home     *router.Router
	requests atomic.Int32
}

func (s *slowShards) change(ctx context.Context, shard int, apply func(context.Context, int) error) error {
	if s.requests.Add(1)%3 != 0 {
		return context.DeadlineExceeded
	}
	return apply(ctx, shard)
}

func (s *slowShards) Add(ctx context.Context, n int) error   { return s.change(ctx, n, s.home.Add) }
func (s *slowShards) Drain(ctx context.Context, n int) error { return s.change(ctx, n, s.home.Drain) }
func (s *slowShards) Peers() map[int]bool                    { return nil }

func (s *slowShards) List(ctx context.Context) (list adminapi.ShardList, _ error) {
	status, err := s.home.Status(ctx)
	for _, shard := range status.Shards {
		list.Shards = append(list.Shards, adminapi.Shard{Shard: shard.Shard, State: string(shard.State), Partitions: new(0)})
	}
	return list, err
}

func TestShardCommandsRepeatRequestsThatTimeOut(t *testing.T) {
	t.Parallel()
	c := routertest.New(t, 1)
	c.Start(1)
	c.AwaitLink(0, 1, true)
	home := c.Shard(0)
	api, err := admin.New(home.Engine, admin.Options{Logger: slog.New(slog.DiscardHandler), Shards: &slowShards{home: home.Router}})
	if err != nil {
		t.Fatal(err)
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	serving.Go(func() { _ = api.Serve(t.Context(), ln) })
	t.Cleanup(serving.Wait)

	for _, step := range []struct {
		command, want string
		code          int
	}{
		{"add", "shard 1 is active", 0},
		{"drain", "shard 1 is retired", 0},
		{"add", "broker shard add: ", command.ExitError}, // any other error ends the command
	} {
		var out strings.Builder
		code := run(t.Context(), []string{"shard", step.command, "1", "--admin", ln.Addr().String()}, command.Streams{Out: &out, Err: &out})
		if code != step.code || !strings.Contains(out.String(), step.want) {
			t.Fatalf("shard %s: got exit code %d and output %q, want %d and %q", step.command, code, &out, step.code, step.want)
		}
	}
}
