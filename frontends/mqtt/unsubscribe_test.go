package mqtt

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
)

func TestUnsubscribesShareCommits(t *testing.T) {
	for _, tc := range []struct {
		name, filter, options string
		packets, commits      int
	}{
		{"QoS 0", "t/%[1]d", "", 5, 1},
		{"QoS 1", "t/%[1]d", ":qos=1", 5, 1},
		{"200 with QoS 2", "filter/%[1]d", ":qos=2", 200, 2}, // the first read is small
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newScriptNode(t)
				defer w.stop()
				w.play("a> CONNECT id=a\na< CONNACK 0x00")
				for i := 1; i <= tc.packets; i++ {
					w.play(fmt.Sprintf("a> SUBSCRIBE 1 "+tc.filter+tc.options+"\na< SUBACK 1 $code", i))
				}
				packets := strings.TrimSuffix(numbered(tc.packets, "UNSUBSCRIBE %[1]d "+tc.filter+";"), ";")
				w.play("advance 1s\nhold -1\na> " + packets + "\na< nothing")
				if commits := w.stepUntil("a", tc.packets, 1000); commits > tc.commits {
					t.Errorf("%d commits, want at most %d", commits, tc.commits)
				}
				for i := 1; i <= tc.packets; i++ {
					w.play(fmt.Sprint("a< UNSUBACK ", i))
				}
				w.play("crash\na> CONNECT id=a\na< CONNACK 0x00 present")
				w.play(numbered(tc.packets, "a> PUBLISH "+tc.filter+"\n") + "advance 1s\na< nothing")
			})
		})
	}
}

func TestPipelinedUnsubscribesBehaveAsSeparatePackets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		runScript(t, `a> CONNECT v=5 id=a expiry=60; SUBSCRIBE 1 x:qos=1 y z:qos=1
			a< CONNACK 0x00
			a< SUBACK 1 0x01 0x00 0x01
			a> UNSUBSCRIBE 2 x; UNSUBSCRIBE 3 x y; SUBSCRIBE 4 x:qos=1; UNSUBSCRIBE 5 z; PUBLISH z qos=1 id=6
			a< UNSUBACK 2 0x00
			a< UNSUBACK 3 0x11 0x00
			a< SUBACK 4 0x01
			a< UNSUBACK 5 0x00
			a< PUBACK 6 0x10
			crash
			a> CONNECT v=5 id=a expiry=60; UNSUBSCRIBE 1 x y z
			a< CONNACK 0x00 present
			a< UNSUBACK 1 0x00 0x11 0x11`)
	})
}

func TestUnsubscribeDelaysOnlyThePublishesThatItMisses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newScriptNode(t)
		defer w.stop()
		w.play(`a> CONNECT id=a; SUBSCRIBE 1 stored/+:qos=1
			a< CONNACK 0x00
			a< SUBACK 1 0x01
			p> CONNECT id=p clean
			p< CONNACK 0x00
			q> CONNECT id=q clean
			q< CONNACK 0x00
			advance 1s
			hold -1
			a> UNSUBSCRIBE 2 stored/+
			a< nothing
			p> PUBLISH stored/1 qos=1 id=1
			q> PUBLISH other qos=1 id=1
			q< PUBACK 1
			p< nothing`)
		equal(t, "commits", w.stepUntil("p", 1, 10), 1)
		w.play("p< PUBACK 1\na< UNSUBACK 2")
	})
}
