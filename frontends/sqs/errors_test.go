package sqs

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/internal/errtest"
)

func TestEveryCoreErrorIsMapped(t *testing.T) {
	for _, err := range errtest.Mistakes() {
		if got := asFailure(errtest.WithDetail(err)); !strings.Contains(got.message, errtest.Detail) {
			t.Errorf("%q is reported without its reason: %v", err, got)
		}
	}
	for _, err := range errtest.Requests() {
		if got := asFailure(err); got.message == textInternal {
			t.Errorf("%q is reported as an internal error", err)
		}
	}
}

func TestEveryFaultHasACode(t *testing.T) {
	internal := faultInternal.info()
	for f := faultUnavailable; f < faultEnd; f++ {
		w := f.info()
		if w == internal {
			t.Errorf("the fault constant with value %d is reported as InternalFailure, want a specific SQS error", f)
		}
		if w.code == "" || w.shape == "" || w.status < 400 {
			t.Errorf("the fault constant with value %d lacks an error code, a name or an HTTP error status: %+v", f, w)
		}
	}
}
