package command

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func TestAddressList(t *testing.T) {
	for list, want := range map[string][]string{
		"a:1":                              {"http://a:1"},
		" http://a:1/ , ,b:2,a:1,":         {"http://a:1", "http://b:2"},
		"http://ann:x,y@a:1,http://b:2":    {"http://ann:x,y@a:1", "http://b:2"},
		"http://a:1,http://ann:x@b:2":      {"http://a:1", "http://ann:x@b:2"},
		"http://127.0.0.1:1,https://[::1]": {"http://127.0.0.1:1", "https://[::1]"},
		"":                                 nil,
		",":                                nil,
		"a:1 b:2":                          nil,
		"https://a:1,b:2":                  nil,
		"a:1,stomp://b":                    nil,
		"a:1,ftp://ann:secret,secret@b":    nil,
	} {
		got, err := parseAddresses(list)
		if !slices.Equal(got, want) || HasExitCode(err, ExitUsage) != (want == nil) {
			t.Errorf("parseAddresses(%q) = %q, %v; want %q", list, got, err, want)
		}
		if text := fmt.Sprint(err, (&Client{Address: list}).Redacted()); strings.Contains(text, "secret") {
			t.Errorf("a password is shown: %s", text)
		}
	}
}

// A fakeNode is a healthy broker that counts the changes that it receives.
type fakeNode struct {
	*httptest.Server
	changes atomic.Int32
}

// startFakeNode starts a node. If override is not nil and returns true, it has handled the request.
func startFakeNode(t *testing.T, override func(http.ResponseWriter, *http.Request) bool) *fakeNode {
	n := new(fakeNode)
	n.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			n.changes.Add(1)
		}
		if override == nil || !override(w, r) {
			fmt.Fprint(w, `{"name":"n","backups":true}`)
		}
	}))
	t.Cleanup(n.Close)
	return n
}

// startFailingNode starts a node that responds with an error to every path that has the prefix.
func startFailingNode(t *testing.T, prefix string, status int, code string) *fakeNode {
	return startFakeNode(t, func(w http.ResponseWriter, r *http.Request) bool {
		if !strings.HasPrefix(r.URL.Path, prefix) {
			return false
		}
		w.WriteHeader(status)
		fmt.Fprintf(w, `{"error":{"code":%q,"message":%[1]q}}`, code)
		return true
	})
}

// frozenAddress returns an address that accepts connections, but never responds.
func frozenAddress(t *testing.T) string {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ln.Close() })
	return ln.Addr().String()
}

// deadAddress returns an address that drops every connection.
func deadAddress(t *testing.T) string {
	return startFakeNode(t, func(http.ResponseWriter, *http.Request) bool { panic(http.ErrAbortHandler) }).URL
}

func listClient(addresses ...string) *Client { return &Client{Address: strings.Join(addresses, ",")} }

func change(ctx context.Context, c *Client) error {
	return Call(ctx, c, adminapi.ReloadConfiguration, nil, nil)
}

func TestListSkipsNodesThatCannotServe(t *testing.T) {
	for name, first := range map[string]string{
		"dead":       deadAddress(t),
		"frozen":     frozenAddress(t),
		"frozen TLS": "https://" + frozenAddress(t),
		"starting":   startFailingNode(t, "/api/", http.StatusServiceUnavailable, "not_primary").URL,
		"cut off":    startFailingNode(t, adminapi.GetClock.Path, http.StatusServiceUnavailable, "not_primary").URL,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			second := startFakeNode(t, nil)
			if err := change(t.Context(), listClient(first, second.URL)); err != nil || second.changes.Load() != 1 {
				t.Errorf("error %v, and %d changes on the second node; want 1", err, second.changes.Load())
			}
		})
	}
}

func TestBackupSkipsWitness(t *testing.T) {
	witness := startFakeNode(t, func(w http.ResponseWriter, _ *http.Request) bool {
		fmt.Fprint(w, `{"name":"c"}`)
		return true
	})
	broker := startFakeNode(t, nil)
	c := listClient(witness.URL, broker.URL)
	if err := c.Choose(t.Context(), Needs{Store: true}); err != nil || c.Redacted() != broker.URL {
		t.Errorf("chose %s with error %v, want %s", c.Redacted(), err, broker.URL)
	}
}

func TestChangeWithUnknownOutcomeIsNotRepeated(t *testing.T) {
	first := startFakeNode(t, func(_ http.ResponseWriter, r *http.Request) bool {
		if r.Method != http.MethodGet {
			panic(http.ErrAbortHandler)
		}
		return false
	})
	second := startFailingNode(t, adminapi.GetClock.Path, http.StatusServiceUnavailable, "not_primary")
	err := change(t.Context(), listClient(first.URL, second.URL))
	if !HasExitCode(err, ExitCannotConnect) || !strings.Contains(err.Error(), "outcome is unknown") {
		t.Errorf("got error %v, want an unknown outcome", err)
	}
	if first.changes.Load() != 1 || second.changes.Load() != 0 {
		t.Errorf("the nodes got %d and %d changes, want 1 and 0", first.changes.Load(), second.changes.Load())
	}
}

func TestClientKeepsItsNodeUntilItFailsOver(t *testing.T) {
	var dead atomic.Bool
	first := startFakeNode(t, func(http.ResponseWriter, *http.Request) bool {
		if dead.Load() {
			panic(http.ErrAbortHandler)
		}
		return false
	})
	second := startFakeNode(t, func(http.ResponseWriter, *http.Request) bool {
		if !dead.Load() {
			panic(http.ErrAbortHandler)
		}
		return false
	})
	c := listClient(first.URL, second.URL)
	if err := change(t.Context(), c); err != nil {
		t.Fatal(err)
	}
	dead.Store(true)
	err := change(t.Context(), c)
	if second.changes.Load() != 0 || !c.FailOver(err) {
		t.Fatalf("got error %v, want a failure of the first node", err)
	}
	if err := change(t.Context(), c); err != nil || second.changes.Load() != 1 {
		t.Errorf("error %v, and %d changes on the second node; want 1", err, second.changes.Load())
	}
}

func TestRefusedLoginEndsTheSearch(t *testing.T) {
	first := startFailingNode(t, "/", http.StatusUnauthorized, "unauthenticated")
	err := change(t.Context(), listClient(first.URL, frozenAddress(t)))
	if !HasExitCode(err, ExitUnauthorized) || strings.Contains(err.Error(), "no response") {
		t.Errorf("got error %v, want only the refused login", err)
	}
}

func TestErrorNamesEveryAddress(t *testing.T) {
	addresses := []string{frozenAddress(t), deadAddress(t)}
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
	defer cancel()
	err := change(ctx, listClient(addresses...))
	for _, address := range addresses {
		if !HasExitCode(err, ExitCannotConnect) || !strings.Contains(err.Error(), address) {
			t.Errorf("got error %v, want one that names %s", err, address)
		}
	}
}
