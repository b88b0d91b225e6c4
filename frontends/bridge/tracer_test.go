package bridge_test

import (
	"bytes"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/bridge"
)

// anonymizer changes the version in a bridge's announcement.
type anonymizer struct{ io.Writer }

func (w anonymizer) Write(b []byte) (int, error) {
	return w.Writer.Write(bytes.ReplaceAll(b, []byte("arry-1"), []byte("arry-0")))
}

// foreign is like remote, but the site does not recognize the bridge, and so treats it as any other broker would.
func (s *site) foreign(name, protocol string, links ...bridge.Link) bridge.Remote {
	address := s.listen(protocol)
	return remoteAt(name, protocol, serve(s.t, func(near net.Conn) {
		far, err := net.Dial("tcp", address)
		if err != nil {
			return
		}
		var responses sync.WaitGroup
		responses.Go(func() {
			_, _ = io.Copy(near, far)
			near.Close()
		})
		_, _ = io.Copy(anonymizer{far}, near)
		far.Close()
		responses.Wait()
	}), links...)
}

func TestQueueLoopThroughAForeignBrokerEnds(t *testing.T) {
	each(t, []string{"amqp", "sqs"}, func(t *testing.T, protocol string) {
		local, far := newSite(t, "local"), newSite(t, "far")
		local.declare("q")
		far.declare("q")
		local.send("q", texts("1", "2", "3")...)
		local.connect(
			far.foreign("one", protocol, bridge.Link{Direction: "out", Queue: "q"}),
			far.foreign("two", protocol, bridge.Link{Direction: "in", Queue: "q"}))
		for _, letter := range local.holds(dlq, 3) {
			if cause := string(letter.FailureCause()); !strings.Contains(cause, "form a loop") {
				t.Errorf("cause = %q", cause)
			}
		}
		local.expect("q")
		far.expect("q")
		local.stop()
		if used := local.host.Memory.Stats().Used; used != 0 {
			t.Errorf("%d bytes are still in use", used)
		}
	})
}

func TestTopicLoopThroughAForeignBrokerEnds(t *testing.T) {
	each(t, []string{"amqp", "mqtt"}, func(t *testing.T, protocol string) {
		local, far := newSite(t, "local"), newSite(t, "far")
		local.connect(
			far.foreign("one", protocol, bridge.Link{Direction: "out", Topic: "t/#", Relay: true}),
			far.foreign("two", "mqtt", bridge.Link{Direction: "in", Topic: "t/#"}))
		local.awaitBindings(1)
		far.awaitBindings(1)
		local.send("t/a", texts("1", "2", "3")...)
		local.await("each message to be skipped", func() bool { return local.links()[0].Skipped == 3 })
		if s := local.links()[0]; !strings.Contains(s.LastError, "form a loop") {
			t.Errorf("status = %+v", s)
		}
	})
}

func TestRepeatedMessagesAreNotTakenForALoop(t *testing.T) {
	each(t, routes("out"), func(t *testing.T, r route) {
		const n = 100
		p := newPair(t, r)
		p.settings.Links[0].Relay = r.topic
		p.settings = p.far.foreign("far", r.protocol, p.settings.Links...)
		p.start()
		p.source.send(p.from, slices.Repeat([]core.Message{{Body: []byte("on"), Attributes: []core.Attribute{pathAttribute("a/b")}}}, n)...)
		marked := 0
		for _, m := range p.target.holds("q", n) {
			for a := range m.Attributes {
				if strings.HasPrefix(a.Name, "bridge") {
					marked++
				}
			}
		}
		if marked != 1 {
			t.Errorf("the messages have %d properties with loop state, want one mark", marked)
		}
	})
}
