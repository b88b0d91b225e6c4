package stomp

import (
	"errors"
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/internal/errtest"
)

func TestEveryCoreErrorIsMapped(t *testing.T) {
	for _, err := range errtest.Mistakes() {
		if got := coreFault(errtest.WithDetail(err), ""); !strings.Contains(got.detail, errtest.Detail) {
			t.Errorf("%q is reported without its reason: %v", err, got)
		}
	}
	for _, err := range append(errtest.Refusals(), errtest.Settlements()...) {
		if got := coreFault(err, ""); got.hidden != nil {
			t.Errorf("%q is reported as an internal error", err)
		}
	}
}

func TestInternalErrorIsKeptForTheLog(t *testing.T) {
	cause := errors.New("cannot read 000042.sst")
	if f := coreFault(cause, ""); f.hidden != cause || strings.Contains(f.detail, "sst") {
		t.Errorf("the client gets %q, and the log gets %v", f.detail, f.hidden)
	}
}
