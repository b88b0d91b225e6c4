package messaging

import (
	"fmt"
	"testing"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func TestFailureCountsAddUpPages(t *testing.T) {
	counts := failureCounts{}
	for range 2 {
		counts.add(adminapi.Failure{Source: "a", Reason: "expired", Cause: "expired:", Messages: 5})
		for i := range maxFailureGroups + 9 {
			counts.add(adminapi.Failure{Source: "a", Reason: "rejected", Explanation: fmt.Sprint(i), Cause: fmt.Sprint("rejected: ", i), Messages: 1})
		}
	}
	g := counts.sorted()
	if len(g) != maxFailureGroups+1 || !g[0].Other || g[0].Messages != 20 || g[1].Cause != "expired" || g[1].Messages != 10 || g[2].Messages != 2 {
		t.Errorf("got %d groups that start with %+v", len(g), g[:3])
	}
}
