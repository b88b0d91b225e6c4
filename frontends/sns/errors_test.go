package sns

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/internal/errtest"
)

// The SQS frontend, which serves the requests, reports the errors that are not mistakes.
func TestEveryCoreErrorIsMapped(t *testing.T) {
	for _, err := range errtest.Mistakes() {
		if got := asFailure(errtest.WithDetail(err)); got == nil || !strings.Contains(got.message, errtest.Detail) {
			t.Errorf("%q is reported without its reason: %v", err, got)
		}
	}
}
