package limits

import (
	"testing"

	"github.com/leasemq/broker/internal/testing/tier"
)

// linkFlood fills the queue of a topic link that the victim publishes to as well.
func linkFlood() attack {
	flood := step{clients: 1, perConn: 50, do: func(c client, t turn) { c.send(message{to: t.topic("linked"), body: "x"}) }}
	return attack{name: "link backlog", needs: topics, users: []string{writer}, setup: withDownLink, steps: []step{flood}}
}

func TestRestartsGiveALinkFloodNoNewShare(t *testing.T) {
	tier.Integration(t)
	in, dir, flood := install(t), t.TempDir(), linkFlood()
	for i, round := range []struct {
		user string
		want int // messages in the link's queue afterward
	}{{writer, 300}, {writer, 300}, {victim, 375}} {
		b := in.startIn(t, dir, brokerOptions{memory: 256, setup: flood.setup})
		user := newActor(b.Listeners, round.user)
		user.repeats = 500
		o := user.repeat(t.Context(), flood.steps[0], listenerNamed("stomp"))
		user.hangUp()
		queues, err := b.queues()
		must(t, err)
		if got := queues["bridge.down.out"]; got != round.want {
			t.Fatalf("round %d, %s: %v; the link has %d messages, want %d", i, round.user, o, got, round.want)
		}
		b.Kill()
	}
}
