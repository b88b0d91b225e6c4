package stomp

import "testing"

func TestSendWithUnknownOutcomeGetsAnError(t *testing.T) {
	p := newShardedPeer(t)
	p.Fill("q", []int{2})
	p.want(p.Send("q", nil), "")
	p.Network.DropFrames(1, 2, 1, true)
	p.want(p.Send("q", nil), "Outcome unknown")
	if stats, err := p.Client(2).Local().Stats(t.Context(), "q"); err != nil || stats.Messages > 2 {
		t.Errorf("two sends have stored %d messages (error %v)", stats.Messages, err)
	}
}
