package openwire

import (
	"fmt"
	"strings"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/internal/errtest"
)

func TestMessageLeasedAfterAPullEndedIsRefused(t *testing.T) {
	k := &consumer{conn: new(conn), pull: new(pull)}
	if n, _ := k.CreditLocked(); n != 1 {
		t.Fatalf("a pull gives credit for %d messages, want 1", n)
	}
	k.endPullLocked()
	if taken := k.DeliverLocked(make([]core.Delivery, 1)); taken != 0 {
		t.Errorf("the consumer took %d messages, want 0", taken)
	}
}

func TestExceptionsEscapeControlCharacters(t *testing.T) {
	const raw, escaped = "a\x1b\n\u202e", `a\x1b\n\u202e`
	for _, err := range []error{throw(classRolledBack, "%s", raw), fmt.Errorf("%w: %s", core.ErrQuota, raw)} {
		if got := new(server).exceptionOf(err); !strings.HasSuffix(got.Message, escaped) || got.Class == classJMS {
			t.Errorf("got %q, want a specific class and %s", got, escaped)
		}
	}
}

func TestEveryCoreErrorIsMapped(t *testing.T) {
	for _, err := range errtest.Mistakes() {
		if got := new(server).exceptionOf(errtest.WithDetail(err)); !strings.Contains(got.Message, errtest.Detail) {
			t.Errorf("%q is reported without its reason: %v", err, got)
		}
	}
	for _, err := range append(errtest.Refusals(), errtest.Settlements()...) {
		if got := new(server).exceptionOf(err); strings.Contains(got.Message, "internal error") {
			t.Errorf("%q is reported as an internal error", err)
		}
	}
}
