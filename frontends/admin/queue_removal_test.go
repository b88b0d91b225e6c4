package admin_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func TestRemovalNamesTheQueuesThatForward(t *testing.T) {
	n := start(t)
	n.create("target", "")
	n.create("mover", `"forward_to":"target"`)
	var q adminapi.Queue
	n.want(http.StatusOK, "GET", queuePath("target")+"?removal=true", "", &q)
	if effects := q.Removal.Effects; len(effects) != 1 || !strings.HasSuffix(effects[0], ": mover") {
		t.Errorf("got the effects %q, want one that names mover", effects)
	}
	n.create("copier", `"copy_to":["target"]`)
	conditional := fmt.Sprint(queuePath("target"), "?if_removal=", q.Removal.Version)
	n.wantError(http.StatusConflict, "definition_changed", "DELETE", conditional, "")
}
