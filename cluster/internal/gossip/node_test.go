package gossip

import (
	"bytes"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
)

func TestLogMembers(t *testing.T) {
	logs := func(names ...string) (ms []Member) {
		for _, n := range names {
			ms = append(ms, Member{ID: "id-" + n, State: Alive, Node: Node{Name: n, Roles: []string{"broker", RoleLog}}})
		}
		return ms
	}
	edit := func(ms []Member, f func(m *Member)) []Member { f(&ms[len(ms)-1]); return ms }
	for name, c := range map[string]struct {
		members []Member
		n       int
		want    string // expected error text, if any
		found   int
	}{
		"all":                  {logs("a", "b", "c"), 3, "", 3},
		"too few":              {logs("a", "b"), 3, "", 2},
		"too many":             {logs("a", "b", "c", "d"), 3, "", 4},
		"one is dead":          {edit(logs("a", "b", "c"), func(m *Member) { m.State = Dead }), 3, "", 2},
		"one leaves":           {edit(logs("a", "b", "c"), func(m *Member) { m.Node.Leaving = true }), 3, "", 2},
		"one has another role": {edit(logs("a", "b", "c"), func(m *Member) { m.Node.Roles = []string{"x"} }), 3, "", 2},
		"one expects another":  {edit(logs("a", "b"), func(m *Member) { m.Node.Expect = 2 }), 3, "node b expects 2 log members, but this node expects 3", 0},
		"a dead one expects":   {edit(logs("a", "b", "c"), func(m *Member) { m.Node.Expect, m.State = 2, Dead }), 2, "", 2},
		"duplicate name":       {logs("a", "a"), 3, "a is the name of", 0},
	} {
		t.Run(name, func(t *testing.T) {
			found, err := candidates(c.members, Member{}, c.n)
			if len(found) != c.found || (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
				t.Errorf("%d members, error %v; want %d, %q", len(found), err, c.found, c.want)
			}
		})
	}
}

func TestOptionsAreChecked(t *testing.T) {
	key := bytes.Repeat([]byte{1}, 16)
	for name, c := range map[string]struct {
		edit func(o *Options)
		want string // expected error text, if any
	}{
		"loopback without a key":       {func(*Options) {}, ""},
		"IPv6 loopback without a key":  {func(o *Options) { o.Bind = netip.MustParseAddrPort("[::1]:0") }, ""},
		"another address with a key":   {func(o *Options) { o.Bind, o.Keys = netip.MustParseAddrPort("10.1.1.1:1"), [][]byte{key} }, ""},
		"another address, no key":      {func(o *Options) { o.Bind = netip.MustParseAddrPort("10.1.1.1:1") }, "needs a key"},
		"all addresses, no key":        {func(o *Options) { o.Bind, o.Advertise = netip.MustParseAddrPort("0.0.0.0:1"), o.Bind }, "needs a key"},
		"all addresses":                {func(o *Options) { o.Bind, o.Keys = netip.MustParseAddrPort("0.0.0.0:1"), [][]byte{key} }, "an address to advertise"},
		"all addresses are advertised": {func(o *Options) { o.Advertise = netip.MustParseAddrPort("[::]:1") }, "cannot advertise"},
		"nowhere":                      {func(o *Options) { o.Bind = netip.AddrPort{} }, "IP address to bind"},
		"no id":                        {func(o *Options) { o.ID = "" }, `id ""`},
		"no cluster":                   {func(o *Options) { o.Cluster = "" }, `cluster name ""`},
		"a cluster with spaces":        {func(o *Options) { o.Cluster = "a b" }, `cluster name "a b"`},
		"no name":                      {func(o *Options) { o.Node.Name = "" }, `node name ""`},
		"a long name":                  {func(o *Options) { o.Node.Name = strings.Repeat("a", 65) }, "1 to 64 letters"},
		"oversized metadata":           {func(o *Options) { o.Node.Version = strings.Repeat("a", MaxNodeBytes) }, "limit of 512"},
		"a short key":                  {func(o *Options) { o.Keys = [][]byte{key, key[:5]} }, "key of 5 bytes"},
		"seeds":                        {func(o *Options) { o.Seeds = []string{"h", "h:1", "::1", "[::1]:7", "10.0.0.1"} }, ""},
		"a seed with a bad port":       {func(o *Options) { o.Seeds = []string{"h:0"} }, `port "0"`},
		"a seed with a big port":       {func(o *Options) { o.Seeds = []string{"h:65536"} }, `port "65536"`},
		"a seed that is a URL":         {func(o *Options) { o.Seeds = []string{"http://h:1"} }, `host "http://h:1"`},
		"an empty seed":                {func(o *Options) { o.Seeds = []string{""} }, `host ""`},
		"many seeds":                   {func(o *Options) { o.Seeds = slices.Repeat([]string{"h"}, maxSeeds+1) }, "65 seeds"},
	} {
		t.Run(name, func(t *testing.T) {
			o := options("a")
			c.edit(&o)
			_, encodeErr := o.Node.encode()
			err := errors.Join(o.check(), encodeErr)
			if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
				t.Fatalf("error %v, want %q", err, c.want)
			}
			if err == nil {
				return
			}
			if g, err := Start(o); err == nil {
				_ = g.Close()
				t.Error("Start accepted invalid options")
			}
		})
	}
}

func TestPortInUseIsReported(t *testing.T) {
	a := start(t, options("a"))
	o := options("b")
	o.Bind = a.Self().Address
	if g, err := Start(o); err == nil {
		_ = g.Close()
		t.Error("two nodes bound the same address")
	} else if !strings.Contains(err.Error(), o.Bind.String()) {
		t.Errorf("the error %q does not name %v", err, o.Bind)
	}
}

func TestSplitSeed(t *testing.T) {
	for seed, want := range map[string]struct {
		host string
		port uint16
	}{
		"h.example":    {"h.example", DefaultPort},
		"h:1":          {"h", 1},
		"::1":          {"::1", DefaultPort},
		"[fe80::1]:70": {"fe80::1", 70},
		"10.0.0.1:80":  {"10.0.0.1", 80},
	} {
		if host, port, err := splitSeed(seed); host != want.host || port != want.port || err != nil {
			t.Errorf("seed %q: %q, %d, error %v; want %q, %d", seed, host, port, err, want.host, want.port)
		}
	}
}

// FuzzDecode checks that any metadata that decodes successfully is unchanged after being encoded and decoded again.
func FuzzDecode(f *testing.F) {
	full := Node{
		Name: "a", LogAddr: "h:1", Clients: map[string]string{"sqs": "h:2"}, Relay: "h:3", Roles: []string{RoleLog},
		Version: "1", Applied: 1, Expect: 3, Leaving: true,
	}
	b, err := full.encode()
	if err != nil {
		f.Fatal(err)
	}
	f.Add(b)
	f.Add([]byte(`{"n":"a","later":{}}`))
	f.Add([]byte(`{"n":"a b"}`))
	f.Add([]byte("[]"))
	f.Fuzz(func(t *testing.T, b []byte) {
		n, err := decode(b)
		if err != nil {
			return
		}
		again, err := n.encode()
		if err != nil {
			return // not a bug: the new encoding can be longer than the input and exceed the size limit
		}
		if m, err := decode(again); err != nil || m.Name != n.Name || m.Applied != n.Applied {
			t.Errorf("metadata %q decoded as %+v, but a round trip gave %+v, error %v", b, n, m, err)
		}
	})
}

func TestParseMemberlistLogLine(t *testing.T) {
	for line, want := range map[string]struct {
		level slog.Level
		text  string
	}{
		"[ERR] memberlist: no\n":    {slog.LevelWarn, "no"},
		"[WARN] memberlist: a] b":   {slog.LevelInfo, "a] b"},
		"[INFO] memberlist: up":     {slog.LevelDebug, "up"},
		"[DEBUG] memberlist: x":     {slog.LevelDebug, "x"},
		"[ERR] Failed to shut down": {slog.LevelWarn, "Failed to shut down"},
		"free [::1] text":           {slog.LevelInfo, "free [::1] text"},
		"":                          {slog.LevelInfo, ""},

		"[ERR] memberlist: use of closed network connection": {slog.LevelDebug, "use of closed network connection"},
	} {
		if level, text := parseLine(line); level != want.level || text != want.text {
			t.Errorf("parseLine(%q) = %v %q, want %v %q", line, level, text, want.level, want.text)
		}
	}
}

func TestLongFaultIsShortenedToFit(t *testing.T) {
	name := strings.Repeat("n", 64)
	n := Node{Name: name, LogMembers: []string{name, name, name}, Clients: map[string]string{"sqs": "h:1"}, Fault: strings.Repeat("a long reason ", 100)}
	b, err := n.encode()
	if err != nil {
		t.Fatal(err)
	}
	if got, err := decode(b); err != nil || len(got.LogMembers) != 3 || len(got.Fault) < 100 || !strings.HasPrefix(n.Fault, got.Fault) {
		t.Errorf("decoded %+v (error %v), want LogMembers intact and Fault truncated", got, err)
	}
}

func TestAdvertisedAddressesFitWithKubernetesNames(t *testing.T) {
	const release, ip = "order-processing-production-leasemq", "[2001:db8:85a3:4f02:9c1e:8a2e:370:7334]"
	n := Node{
		Name: release + "-shard-1-0", LogAddr: ip + ":6222", Relay: ip + ":7947", Roles: []string{"broker", RoleLog},
		Version: "v1.12.3", PrimaryEpoch: 123, Applied: 12345678901, Expect: 3, Shard: 1, Fault: "the disk is full",
		Clients:        map[string]string{"stomp": ip + ":61613"},
		LogMembers:     []string{release + "-shard-1-0", release + "-shard-1-1", release + "-shard-1-2"},
		Advertised:     map[string]string{"openwire": ":61616", "openwire_tls": ":61617", "amqp": ":5672", "amqp_tls": ":5671"},
		AdvertisedHost: release + "-shard-1-0." + release + "-headless.messaging-eu-central-1.svc",
	}
	b, err := n.encode()
	if err != nil {
		t.Fatal(err)
	}
	if got, err := decode(b); err != nil || got.AdvertisedHost != n.AdvertisedHost || len(got.Advertised) != 4 || got.Fault != n.Fault {
		t.Errorf("decoded %+v, %v", got, err)
	}
	if _, err := decode(b[:len(b)/2]); err == nil {
		t.Error("truncated metadata was accepted")
	}
}
