package node_test

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/go-stomp/stomp/v3"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/internal/definitions"
	internal "github.com/leasemq/broker/node"
	"github.com/leasemq/broker/plugins/passwd"
)

// withManyUsers writes files for the users u0, u1 and so on, who have one permission each and share a generated password.
func withManyUsers(t testing.TB, count int, hash string) broker.Option {
	var users, acl []byte
	for i := range count {
		users, acl = fmt.Appendf(users, "u%d:%s\n", i, hash), fmt.Appendf(acl, "user u%d\ntopic readwrite devices/%[1]d/#\n", i)
	}
	usersFile, aclFile := filepath.Join(t.TempDir(), "users"), filepath.Join(t.TempDir(), "acl")
	if err := errors.Join(os.WriteFile(usersFile, users, 0o600), os.WriteFile(aclFile, acl, 0o600)); err != nil {
		t.Fatal(err)
	}
	return func(o *internal.Options) {
		broker.Set("users_file", usersFile)(o)
		broker.Set("acl_file", aclFile)(o)
	}
}

func liveHeapMiB() float64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc) / (1 << 20)
}

// BenchmarkManyUsers compares a node that has 100,000 users with one that has 100, and fails if an operation takes more than
// three times as long. It uses a generated password and a store in memory, so that no slow hash or fsync hides a difference.
func BenchmarkManyUsers(b *testing.B) {
	password, hash, err := passwd.New().HashPassword("")
	if err != nil {
		b.Fatal(err)
	}
	counts := [2]int{100, 100_000}
	var nodes [2]*broker.Node
	for i, count := range counts {
		files, heap, start := withManyUsers(b, count, hash), liveHeapMiB(), time.Now()
		if nodes[i], err = broker.Run(b.Context(), files, broker.WithLogger(slog.New(slog.DiscardHandler))); err != nil {
			b.Fatal(err)
		}
		defer nodes[i].Close()
		b.Logf("%d users: started in %v with %.0f MiB of heap", count, time.Since(start), liveHeapMiB()-heap)
	}
	compare := func(b *testing.B, measure func(node, round int) time.Duration) {
		var took [2][]time.Duration
		for round := 0; b.Loop(); round++ {
			for i := range nodes {
				took[i] = append(took[i], measure(i, round))
			}
		}
		var median [2]float64
		for i := range took {
			slices.Sort(took[i])
			median[i] = float64(took[i][len(took[i])/2])
			b.ReportMetric(median[i], fmt.Sprintf("ns/%d-users", counts[i]))
		}
		b.ReportMetric(median[1]/median[0], "ratio")
		if median[1] > 3*median[0] {
			b.Errorf("the ratio is %.1f, want at most 3", median[1]/median[0])
		}
	}
	b.Run("add", func(b *testing.B) {
		compare(b, func(i, round int) time.Duration {
			name, start := fmt.Sprint("new", round%100), time.Now()
			body := fmt.Sprintf(`{"name":%q,"rules":["topic read news"]}`, name)
			if status, response := callAdmin(b, nodes[i], "POST", "/api/v1/users", body); status != 200 {
				b.Fatal(response)
			}
			// Remove the user again, to keep the small node small.
			defer applyOps(b, nodes[i], definitions.Remove(definitions.KindUser, name), definitions.Remove(definitions.KindPermission, "user:"+name))
			return time.Since(start)
		})
	})
	b.Run("login", func(b *testing.B) {
		compare(b, func(i, round int) time.Duration {
			user, start := round*997%counts[i], time.Now()
			c, err := stomp.Dial("tcp", nodes[i].Addr("stomp"), stomp.ConnOpt.Login(fmt.Sprint("u", user), password))
			if err == nil {
				err = errors.Join(c.Send(fmt.Sprintf("/topic/devices.%d.up", user), "", nil, stomp.SendOpt.Receipt), c.Disconnect())
			}
			if err != nil {
				b.Fatal(err)
			}
			return time.Since(start)
		})
	})
}
