package replica

import (
	"net/netip"
	"testing"
)

func TestLoopbackListenerIsNotShownAtTheAdvertisedAddress(t *testing.T) {
	o := Options{Advertise: netip.MustParseAddr("192.0.2.1")}
	for bound, want := range map[string]string{"127.0.0.1:9325": "127.0.0.1:9325", "0.0.0.0:9325": "192.0.2.1:9325"} {
		if got := o.clientAddress(netip.MustParseAddrPort(bound)).String(); got != want {
			t.Errorf("%s is shown as %s, want %s", bound, got, want)
		}
	}
}
