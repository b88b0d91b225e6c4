package mqtt

import (
	"strconv"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"
)

func TestFloodDisplacesOnlyItsOwnEchoes(t *testing.T) {
	var e echoes
	now, quiet, flood := time.Now(), &packets.Publish{Topic: "users/bob/x"}, new(packets.Publish)
	e.expect(quiet, now)
	for i := range 4 * maxEchoes {
		flood.Topic = "users/eve/" + strconv.Itoa(i)
		e.expect(flood, now)
	}
	if n := len(e.newer) + len(e.older) + len(e.excess); n > 2*maxEchoes {
		t.Errorf("%d echoes are remembered", n)
	}
	if !e.take(quiet, now) || !e.take(flood, now) {
		t.Error("the other user's echo or the newest one is forgotten")
	}
}
