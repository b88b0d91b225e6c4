package mqtt

import (
	"fmt"
	"testing"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/internal/testing/mqtttest"
)

func TestQoS0KeepsItsOrderAcrossTopics(t *testing.T) {
	address, _ := listenAndServe(t, "mqtt")
	sub, pub := dialPeer(t, address), dialPeer(t, address)
	must(t, sub.connect("v=5 clean"))
	must(t, pub.connect("v=5 clean"))
	must(t, sub.write("SUBSCRIBE 1 a/+:qos=0 b:qos=1"))
	_, err := sub.await(packets.Suback, testTimeout)
	must(t, err)

	topics := []string{"a/1", "b", "b", "nobody", "a/2", "a/2", "a/2", "b", "a/1"}
	var burst []byte
	var want []string
	version := byte(5)
	for i := range 5 * maxQoS0Batch {
		topic := topics[i%len(topics)]
		text := fmt.Sprintf("PUBLISH %s big=%d", topic, i+1) // the size identifies the message
		if i%100 == 99 {
			text += " retain" // ends the batch
		}
		one, err := mqtttest.Encode(text, &version)
		must(t, err)
		burst = append(burst, one...)
		if topic != "nobody" {
			want = append(want, fmt.Sprint(topic, " ", i+1))
		}
	}
	_, err = pub.conn.Write(burst)
	must(t, err)
	for _, want := range want {
		pk, err := sub.await(packets.Publish, testTimeout)
		must(t, err)
		if got := fmt.Sprint(pk.TopicName, " ", len(pk.Payload)); got != want {
			t.Fatalf("received %q, want %q", got, want)
		}
	}
}
