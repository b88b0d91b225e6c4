package mqtt

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/mqtt/state"
	"github.com/leasemq/broker/plugins"
)

// newScriptNode starts a node for a test that runs several scripts. The caller must stop it.
func newScriptNode(t *testing.T) *testNode {
	w := &testNode{
		t: t, plugin: newTestPlugin(), fs: vfs.NewCrashableMem(), peers: map[string]*scriptPeer{}, vars: map[string]string{},
	}
	w.start()
	return w
}

// play runs script lines, and then waits until the node is idle.
func (w *testNode) play(script string) {
	w.t.Helper()
	for line := range strings.SplitSeq(script, "\n") {
		if err := w.line(strings.TrimSpace(line)); err != nil {
			w.t.Fatalf("%.200s: %v", line, err)
		}
	}
	synctest.Wait()
}

// stepUntil lets up to limit held commits through, until the client has n unread packets. It returns how many it took.
func (w *testNode) stepUntil(client string, n, limit int) (commits int) {
	for ; len(w.peers[client].rest()) < n && commits < limit; commits++ {
		w.gate.step()
		synctest.Wait()
	}
	return commits
}

func TestSubscribesShareCommits(t *testing.T) {
	for _, tc := range []struct {
		name, packets string
		commits       int
	}{
		{"first", "SUBSCRIBE 1 t:qos=1", 1},
		{"mixed", "SUBSCRIBE 1 a; SUBSCRIBE 2 b:qos=2; SUBSCRIBE 3 c:qos=1", 1},
		{"group", "SUBSCRIBE 1 $share/g/t:qos=1", 1},
		// The first read is small.
		{"200 with QoS 0", numbered(199, "SUBSCRIBE %[1]d filter/%[1]d;") + "SUBSCRIBE 200 t", 2},
		{"200 with QoS 1", numbered(199, "SUBSCRIBE %[1]d filter/%[1]d:qos=1;") + "SUBSCRIBE 200 t", 2},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newScriptNode(t)
				defer w.stop()
				w.play("a> CONNECT id=a\na< CONNACK 0x00\nhold -1\na> " + tc.packets + "\na< nothing")
				n := strings.Count(tc.packets, "SUBSCRIBE")
				equal(t, "commits", w.stepUntil("a", n, 1000), tc.commits)
				equal(t, "responses", len(w.peers["a"].rest()), n)
				for i, got := range w.peers["a"].rest() {
					if !strings.HasPrefix(got, fmt.Sprintf("SUBACK %d 0x0", i+1)) {
						t.Errorf("response %d is %s", i+1, got)
					}
				}
			})
		})
	}
}

// The node crashes after each commit in turn. Every acknowledged subscription must survive, and the client must learn of
// a later loss of the session's queue, even if the crash came before the record said that there is one.
func TestAcknowledgedSubscriptionsSurviveACrashAtEachCommit(t *testing.T) {
	// The repeated filter ends a batch.
	const packets = "SUBSCRIBE 1 t/1:qos=1; SUBSCRIBE 2 $share/g/t/2:qos=2; SUBSCRIBE 3 t/3; SUBSCRIBE 4 t/4:qos=2; " +
		"SUBSCRIBE 5 t/5:qos=1 t/3:qos=1; SUBSCRIBE 6 t/6"
	const total = 6
	for commits, acknowledged := 0, 0; acknowledged < total && !t.Failed(); commits++ {
		synctest.Test(t, func(t *testing.T) {
			w := newScriptNode(t)
			defer w.stop()
			w.play("a> CONNECT id=a\na< CONNACK 0x00\nhold -1\na> " + packets)
			w.stepUntil("a", total, commits)
			acknowledged = len(w.peers["a"].rest())
			if commits > 4*total {
				t.Fatalf("only %d packets were acknowledged", acknowledged)
			}
			w.play("crash\na> CONNECT id=a\na< CONNACK 0x00 present")
			for i := 1; i <= acknowledged; i++ {
				w.play(fmt.Sprintf("a> PUBLISH t/%[1]d\nadvance 1s\na< PUBLISH t/%[1]d", i))
			}
			w.play("a> SUBSCRIBE 9 t/1:qos=1\na< SUBACK 9 0x01\ncrash")
			w.play("delete " + state.Queue(state.SessionKey("", "a")) + "\na> CONNECT id=a\na< CONNACK 0x00")
		})
	}
}

// A crash has left a session's queue and binding, but not the flag in its record.
func TestResumingASessionRecordsItsQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newScriptNode(t)
		defer w.stop()
		w.play("a> CONNECT id=a\na< CONNACK 0x00")
		queue := state.Queue(state.SessionKey("", "a"))
		client := plugins.BrokerFor(w.plugin, w.engine).Client(core.Principal{Broker: true})
		_, _, err := client.Declare(t.Context(), queue, sessionQueueConfig(), core.Binding{Filter: "t"})
		must(t, err)
		w.play("crash\na> CONNECT id=a\na< CONNACK 0x00 present")
		w.play("crash\ndelete " + queue + "\na> CONNECT id=a\na< CONNACK 0x00")
	})
}

func TestPipelinedSubscribesBehaveAsSeparatePackets(t *testing.T) {
	const connect = "a> CONNECT v=5 id=a expiry=60\na< CONNACK 0x00\n"
	for name, script := range map[string]string{
		"retained messages for each": `put topic:x 1 retain
			put topic:y 2 retain
			a> SUBSCRIBE 1 x; SUBSCRIBE 2 y
			a< SUBACK 1 0x00
			a< SUBACK 2 0x00
			a< PUBLISH x retain p=1
			a< PUBLISH y retain p=2`,
		"the last options of a filter win": `a> SUBSCRIBE 1 x:qos=2; SUBSCRIBE 2 x:qos=1; SUBSCRIBE 3 y
			a< SUBACK 1 0x02
			a< SUBACK 2 0x01
			a< SUBACK 3 0x00
			crash
			a> CONNECT v=5 id=a expiry=60; PUBLISH x qos=2 id=1
			a< CONNACK 0x00 present
			a< PUBREC 1
			a< PUBLISH x qos=1 id=$m`,
		"a repeated filter is no longer new": `put topic:x 1 retain
			a> SUBSCRIBE 1 x:rh=1; SUBSCRIBE 2 x:rh=1
			a< SUBACK 1 0x00
			a<? SUBACK 2 0x00
			a< PUBLISH x retain p=1
			a< nothing`,
		"other packets keep their place": `a> SUBSCRIBE 1 x; PUBLISH x; UNSUBSCRIBE 2 x; SUBSCRIBE 3 y; PUBLISH x
			a<? PUBLISH x
			a< SUBACK 1 0x00
			a< UNSUBACK 2 0x00
			a< SUBACK 3 0x00`,
		"a refusal affects only its packet": `a> SUBSCRIBE 1 x:qos=1; SUBSCRIBE 2 $queue/none; SUBSCRIBE 3 y:qos=2
			a< SUBACK 1 0x01
			a< SUBACK 2 0x8F cannot subscribe to "$queue/none": queue does not exist
			a< SUBACK 3 0x02`,
		"a bad packet follows good ones": `a> SUBSCRIBE 1 x:qos=1; SUBSCRIBE 2 y; SUBSCRIBE 3 a#; SUBSCRIBE 4 z
			a< SUBACK 1 0x01
			a< SUBACK 2 0x00
			a< DISCONNECT 0x81
			a< closed`,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runScript(t, connect+script) })
		})
	}
}

func TestCleanSessionNeedsNoCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		runScript(t, `p> CONNECT id=p; SUBSCRIBE 1 stored:qos=1
			p< CONNACK 0x00
			p< SUBACK 1 0x01
			hold -1
			p> PUBLISH stored qos=1 id=1
			a> CONNECT v=5 id=a clean; SUBSCRIBE 1 x; SUBSCRIBE 2 y/#:qos=1; UNSUBSCRIBE 3 x
			a< CONNACK 0x00
			a< SUBACK 1 0x00
			a< SUBACK 2 0x01
			a< UNSUBACK 3 0x00
			a> DISCONNECT
			a< closed
			a> CONNECT v=5 id=a clean
			a< CONNACK 0x00
			p< nothing`)
	})
}
