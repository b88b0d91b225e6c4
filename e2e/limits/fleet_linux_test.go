package limits

import (
	"fmt"
	"strings"
	"testing"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
)

func TestOfflineFleetAtScale(t *testing.T) {
	soakOnly(t)
	for _, mode := range []string{"standalone", "cluster"} {
		t.Run(mode, func(t *testing.T) {
			runMemoryCase(t, memoryCase{limit: 1024, settings: defaultSettings, run: broadcastToFleet}, mode == "cluster", make(chan struct{}, 1))
		})
	}
}

// broadcastToFleet publishes to offline MQTT sessions, and kills the broker while it makes their copies.
func broadcastToFleet(r *memoryRun) {
	const sessions, sample = 100_000, 4999
	t := r.t
	dial := func(i int) *harness.MQTTClient {
		return harness.DialMQTT(t, r.node.MQTT, harness.MQTTSession{
			ID: fmt.Sprint("device-", i), Expiry: 3600, NoKeepAlive: true, User: writer, Password: abusePassword,
		})
	}
	harness.Concurrently(sessions, func(i int) {
		c := dial(i)
		c.Subscribe(t, "a/all", 1)
		c.Subscribe(t, fmt.Sprint("a/device/", i), 1)
		_ = c.Write(packets.NewControlPacket(packets.DISCONNECT))
		_ = c.Conn.Close()
	})
	r.endPhase("subscribe")
	var want []string
	publish := func() {
		c := dial(sessions)
		for _, size := range []int{200, 1 << 20} {
			body := fmt.Sprint(len(want), strings.Repeat("x", size))
			c.MustPublish(t, harness.Publication{Topic: "a/all", Body: body})
			for i := 0; i < sessions; i += sample {
				c.MustPublish(t, harness.Publication{Topic: fmt.Sprint("a/device/", i), Body: "own"})
			}
			want = append(want, body, "own")
		}
		r.endPhase("broadcast")
	}
	publish()
	r.restart()
	publish()
	// The totals load no queue. The second user's messages come and go.
	r.await("messages", len(want)/2*(sessions+sessions/sample+1), func() int {
		var totals struct{ Messages int }
		r.get("/api/v1/overview", &totals)
		return totals.Messages
	})
	r.endPhase("copy")
	for i := 0; i < sessions; i += sample {
		c := dial(i)
		for _, body := range want {
			if got := string(c.Next(t).Payload); got != body {
				t.Fatalf("session %d got %.20q, want %.20q", i, got, body)
			}
		}
	}
}
