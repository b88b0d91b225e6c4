package node_test

import (
	"testing"

	"github.com/leasemq/broker"
	internal "github.com/leasemq/broker/node"
)

func TestStoredSessionLimitWithoutOverflowKeepsDropping(t *testing.T) {
	dir, frontends := t.TempDir(), broker.WithFrontends("mqtt")
	n := run(t, broker.Data(dir), frontends)
	noError(t, (*internal.Node)(n).Define(policyOp("old", "mqtt/#", 0, `{"max_messages":7}`)))
	noError(t, n.Close())

	n = run(t, broker.Data(dir), frontends)
	defer mqttAs(t, n, "ann", "dev", "\x00").exchange(mqttSubscribeQoS1, mqttGrantedQoS1).Close()
	wantSetting(t, n, "mqtt/dev", "max_messages", "7 policy mqtt/#")
	wantSetting(t, n, "mqtt/dev", "overflow", "drop-oldest default")
	for _, path := range []string{"policies", "policies/old", "definitions"} {
		awaitAdmin(t, n, "/api/v1/"+path, 200, `"drop-oldest"`)
	}
}
