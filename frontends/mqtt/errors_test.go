package mqtt

import (
	"errors"
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/internal/errtest"
)

func TestEveryCoreErrorIsMapped(t *testing.T) {
	for _, err := range errtest.Mistakes() {
		if got := coreError("publish", queueError(errtest.WithDetail(err))); !strings.Contains(got.Text, errtest.Detail) {
			t.Errorf("%q is reported without its reason: %v", err, got)
		}
	}
	for _, err := range errtest.Refusals() {
		if got := coreError("publish", queueError(err)); got.Reason.Code == 0x80 {
			t.Errorf("%q is reported as an internal error", err)
		}
	}
}

func TestInternalErrorIsKeptForTheLog(t *testing.T) {
	got := coreError("subscribe", errors.New("cannot read 000042.sst"))
	if got.Text != "cannot subscribe" || got.Error() != "cannot subscribe (0x80): cannot read 000042.sst" {
		t.Errorf("the client gets %q, and the log gets %q", got.Text, got.Error())
	}
}
