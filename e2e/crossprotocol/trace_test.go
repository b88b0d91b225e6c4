package crossprotocol

import (
	"slices"
	"testing"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
)

func TestSTOMPTraceParentReachesEveryProtocol(t *testing.T) {
	const trace = "00-11111111111111111111111111111111-2222222222222222-01"
	n := harness.StartNode(t, "--memory")
	stomp, sqs, mqtt := harness.DialSTOMP(t, n.STOMP), harness.DialSQS(t, n), harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "dev"})
	url := sqs.CreateQueue(t, "sqs", nil)
	for _, queue := range []string{"sqs", "mqtt", "stomp"} {
		stomp.Must(t, "SEND", "body", "destination", "/queue/"+queue, "traceparent", trace)
	}
	if got, err := sqs.Receive(url, 1, 20); len(got) != 1 || got[0].MessageAttributes["traceparent"].StringValue != trace {
		t.Errorf("SQS received %+v (error %v), want a traceparent attribute", got, err)
	}
	mqtt.Subscribe(t, "$queue/mqtt", 1)
	if got := mqtt.Next(t).Properties.User; !slices.Contains(got, packets.User{Key: "traceparent", Value: trace}) {
		t.Errorf("MQTT user properties %v lack traceparent", got)
	}
	stomp.Subscribe(t, "stomp", "auto")
	wantHeaders(t, stomp.Next(t), map[string]string{"traceparent": trace})
}
