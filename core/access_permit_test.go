package core_test

import (
	"errors"
	"testing"

	"github.com/leasemq/broker/core"
)

func TestADenialHasNoUsablePermit(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.reload("user ann; queue read other")
		for name, authorize := range core.Authorizers(t.Context(), n.as("ann"), "secret") {
			if usable, err := authorize(); usable || !errors.Is(err, core.ErrForbidden) {
				t.Errorf("%s returned the error %v, and a usable permit = %v", name, err, usable)
			}
		}
	})
}
