package hostaddr

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest"
)

// foreign is an address that does not belong to this machine. It comes from a range reserved for documentation.
const foreign = "203.0.113.77"

// resolving returns a Finder whose lookups return the given lists of addresses in turn. An empty list is an error.
func resolving(responses ...string) Finder {
	return Finder{Logger: slog.New(slog.DiscardHandler), Lookup: func(context.Context, string, string) (ips []netip.Addr, err error) {
		for text := range strings.FieldsSeq(responses[0]) {
			ips = append(ips, netip.MustParseAddr(text))
		}
		if len(responses) > 1 {
			responses = responses[1:]
		}
		if ips == nil {
			err = errors.New("no such host")
		}
		return ips, err
	}}
}

func TestBindWaitsForALocalAddress(t *testing.T) {
	t.Parallel()
	got, err := resolving("", foreign, foreign+" ::1 ::ffff:127.0.0.1").Bind(t.Context(), "a:7946")
	if err != nil || got.String() != "127.0.0.1:7946" {
		t.Errorf("Bind = %v, %v; want 127.0.0.1:7946", got, err)
	}
}

func TestAdvertiseSkipsAnOutdatedRecord(t *testing.T) {
	t.Parallel()
	got, err := resolving("", foreign, "127.0.0.2").Advertise(t.Context(), "a", netip.MustParseAddrPort("127.0.0.1:0"))
	if err != nil || got.String() != "127.0.0.2" {
		t.Errorf("Advertise = %v, %v; want 127.0.0.2", got, err)
	}
}

func TestWaitEndsWithTheReason(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	if _, err := resolving(foreign).Bind(ctx, "a:1"); !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), foreign) {
		t.Errorf("Bind error = %v, want a timeout error that includes the address to which the name resolved", err)
	}
}

func TestDetectUsesLoopbackOnlyInALocalCluster(t *testing.T) {
	f := Finder{Lookup: net.DefaultResolver.LookupNetIP, Logger: slog.New(slog.DiscardHandler)}
	if got, err := f.Detect(t.Context(), []string{"127.0.0.1"}); !got.IsLoopback() {
		t.Errorf("Detect in a local cluster = %v, %v; want a loopback address", got, err)
	}
	// Limit the wait, because Detect keeps retrying on a machine that has no network.
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if got, _ := f.Detect(ctx, []string{"127.0.1.1", foreign}); got.IsLoopback() || got.String() == foreign {
		t.Errorf("Detect with a remote peer = %v, want a routable address of this machine", got)
	}
}

func TestDetectNeedsNoHosts(t *testing.T) {
	if got, err := (Finder{}).Detect(t.Context(), nil); err != nil || !isLocal(got) {
		t.Errorf("Detect = %v, %v; want an address of this machine", got, err)
	}
}

func TestForwardingIsDetectedByConnecting(t *testing.T) {
	bind := netip.MustParseAddrPort(clustertest.FreeAddresses(t, 1)[0])
	for end := time.Now().Add(30 * time.Second); !forwardsTo(bind.Addr(), bind); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("the test connection did not arrive at %v", bind)
		}
	}
}
