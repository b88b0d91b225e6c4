package mqtt

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
)

// backlog returns a script in which client a subscribes to t, and n messages are then published there with QoS 1.
func backlog(connect string, n int) string {
	return "a> CONNECT id=a " + connect + `; SUBSCRIBE 1 t:qos=1
		a< CONNACK 0x00
		a< SUBACK 1 0x01
		p> CONNECT id=p clean` + numbered(n, "; PUBLISH t qos=1 id=%[1]d p=%[1]d") + "\np drops\n"
}

// receives returns a script in which client a gets the messages from first to last, and no others.
func receives(first, last int) string {
	return eachNumber(first, last, "a< PUBLISH t qos=1 id=$m%[1]dx p=%[1]d\n") + "a< nothing\n"
}

// acknowledges returns a script in which client a acknowledges the messages from first to last, one at a time.
func acknowledges(first, last int) string { return eachNumber(first, last, "a> PUBACK $m%[1]dx\n") }

// uncommitted returns a script in which client a publishes n messages that are not committed until "release".
func uncommitted(n int) string {
	return "hold -1\n" + eachNumber(1, n, "a> PUBLISH results qos=1 id=%d retain p=x\n")
}

func eachNumber(first, last int, format string) string {
	var b strings.Builder
	for i := first; i <= last; i++ {
		fmt.Fprintf(&b, format, i)
	}
	return b.String()
}

func TestSendWindow(t *testing.T) {
	grown := backlog("", 200) + receives(1, 20) + acknowledges(1, 20) + receives(21, 60)
	results := "hold -1\n" + eachNumber(1, 20, "a> PUBLISH results qos=1 id=%[1]d retain p=x; PUBACK $m%[1]dx\n") +
		"a< nothing\nrelease\n" + eachNumber(1, 20, "a< PUBACK %d\n")
	for name, script := range map[string]string{
		"starts small with MQTT 3":          backlog("", 50) + receives(1, 20),
		"starts small with MQTT 5":          backlog("v=5", 50) + receives(1, 20),
		"is as large as the client states":  backlog("v=5 rm=40", 50) + receives(1, 40),
		"is as large as the operator wants": "option receive=1000\n" + backlog("", 50) + receives(1, 50),
		"is as large as a policy wants": "option prefetch=40\n" + backlog("", 100) + receives(1, 40) + "advance 10s\n" +
			acknowledges(1, 40) + receives(41, 80),
		"follows a policy in a clean session": "option prefetch=40\n" + backlog("clean", 50) + receives(1, 40),
		"stays within the client's limit":     "option prefetch=40\n" + backlog("v=5 rm=30", 50) + receives(1, 30),
		"does not grow beyond a policy": "option prefetch=20\n" + backlog("", 100) + receives(1, 20) + acknowledges(1, 20) +
			receives(21, 40),
		"is as large as a shared queue's prefetch": "declare q prefetch=40\n" + eachNumber(1, 50, "put q %d\n") +
			"a> CONNECT id=a; SUBSCRIBE 1 $queue/q:qos=1\na< CONNACK 0x00\na< SUBACK 1 0x01\n" +
			eachNumber(1, 40, "a< PUBLISH $queue/q qos=1 id=$m%[1]dx p=%[1]d\n") + "a< nothing\n",
		"stays small beside a queue with a small prefetch": "declare q prefetch=1\n" + backlog("", 50) + receives(1, 20) +
			"a> SUBSCRIBE 2 $queue/q:qos=1\na< SUBACK 2 0x01\na< nothing\n",
		"grows while the client keeps up": grown + acknowledges(21, 60) + receives(61, 140),
		"grows on a long path": backlog("", 100) + receives(1, 20) + "advance 300ms\n" +
			acknowledges(1, 20) + receives(21, 60),
		"stays small for a slow worker": backlog("", 100) + receives(1, 20) + "advance 200ms\n" +
			acknowledges(1, 1) + receives(21, 22) + "advance 200ms\n" + acknowledges(2, 2) + "a< nothing\n" +
			"advance 200ms\n" + acknowledges(3, 22) + receives(23, 42),
		"shrinks when the client slows down": grown + "advance 1s\n" + acknowledges(21, 60) + receives(61, 80),
		"starts again after a pause": backlog("", 60) + receives(1, 20) + acknowledges(1, 20) + receives(21, 60) +
			acknowledges(21, 60) + "advance 2s\n" +
			"p> CONNECT id=p clean" + eachNumber(61, 100, "; PUBLISH t qos=1 id=%[1]d p=%[1]d") + "\np drops\n" + receives(61, 80),
		"starts again when the client publishes": grown + "a> PUBLISH results qos=1 id=1\na< PUBACK 1\n" +
			acknowledges(21, 30) + "a< nothing\n",
		"stays small while the client publishes": backlog("", 50) + receives(1, 20) +
			"a> PUBLISH results qos=1 id=1\na< PUBACK 1\n" + acknowledges(1, 10) + receives(21, 30),
		"confirms results before the next jobs": backlog("", 50) + receives(1, 20) + results + receives(21, 40),
		"does so with a fixed window too":       "option receive=20\n" + backlog("", 50) + receives(1, 20) + results + receives(21, 40),
		"postpones one message for each publish": backlog("", 50) + receives(1, 20) + uncommitted(3) +
			acknowledges(1, 20) + receives(21, 37) + "release\n" + eachNumber(1, 3, "a< PUBACK %d\n") + receives(38, 40),
		"postpones nothing for a busy publisher": backlog("", 50) + receives(1, 20) + uncommitted(21) +
			acknowledges(1, 20) + receives(21, 40) + "release\n" + eachNumber(1, 21, "a< PUBACK %d\n"),
		"keeps QoS 0 in order for a fast client": backlog("", 30) + "p> CONNECT id=p clean; PUBLISH t p=last\np drops\n" + receives(1, 20) +
			acknowledges(1, 20) + eachNumber(21, 30, "a< PUBLISH t qos=1 id=$m%[1]dx p=%[1]d\n") + "a< PUBLISH t p=last\n",
		"lets QoS 0 pass the backlog of a slow client": backlog("", 30) + "p> CONNECT id=p clean; PUBLISH t p=last\np drops\n" + receives(1, 20) +
			"advance 100ms\na< PUBLISH t p=last\na< nothing\n",
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runScript(t, script) })
		})
	}
}
