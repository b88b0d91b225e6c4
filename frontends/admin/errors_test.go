package admin

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/internal/errtest"
)

func TestEveryCoreErrorIsMapped(t *testing.T) {
	for _, err := range errtest.Mistakes() {
		if _, got := mapError(errtest.WithDetail(err)); !strings.Contains(got.Message, errtest.Detail) {
			t.Errorf("%q is reported without its reason: %v", err, got)
		}
	}
	for _, err := range errtest.Requests() {
		if _, got := mapError(err); got.Code == "internal" {
			t.Errorf("%q is reported as an internal error", err)
		}
	}
}
