package mqtt

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/frontends/frontendtest"
)

// numbered formats each number from 1 to n with the given format and concatenates the results.
func numbered(n int, format string) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, format, i+1)
	}
	return b.String()
}

func TestChangingSubscriptionsNeitherLosesNorRepeatsMessages(t *testing.T) {
	const total = 100
	changes := []string{"SUBSCRIBE 1 c/x", "SUBSCRIBE 1 c/x:qos=2", "UNSUBSCRIBE 1 c/x", "SUBSCRIBE 1 c/x:qos=1"}
	for _, session := range []string{"clean", "expiry=60"} {
		synctest.Test(t, func(t *testing.T) {
			ln := frontendtest.NewPipeListener()
			serveOn(t, "mqtt", ln)
			sub, pub := newPeer(ln.Dial(t)), newPeer(ln.Dial(t))
			defer sub.HangUp()
			defer pub.HangUp()
			must(t, sub.connect("v=5 id=s rm=1000 "+session))
			must(t, pub.connect("v=5 id=p clean"))
			must(t, sub.write("SUBSCRIBE 1 c/# c/x:qos=1"))
			synctest.Wait()
			// The subscriber is not reading yet, so a backlog builds up. The subscriber then changes its subscriptions
			// while the backlog exists and more messages are being published.
			must(t, pub.write(numbered(total/2, "PUBLISH c/x qos=1 id=%[1]d ct=a%[1]d big=30000;")+"PINGREQ"))
			go func() { _ = sub.write(strings.Repeat(strings.Join(changes, ";")+";", 10) + changes[0]) }()
			must(t, pub.write(numbered(total/2, "PUBLISH c/x qos=1 id=10%[1]d ct=b%[1]d;")+"PINGREQ"))
			synctest.Wait()
			received, distinct := 0, map[string]bool{}
			for ; ; received++ {
				pk, err := sub.await(packets.Publish, time.Second)
				if err != nil {
					break
				}
				distinct[pk.Properties.ContentType] = true
			}
			equal(t, "messages", received, total)
			equal(t, "distinct messages", len(distinct), total)
		})
	}
}

func TestPersistentSessionKeepsThousandsOfQoS0Subscriptions(t *testing.T) {
	const n = 2000
	script := `a> CONNECT id=a; SUBSCRIBE 1 ` + numbered(n, "LONG/%d ") + `$share/g/t; UNSUBSCRIBE 2 LONG/1999
		a< CONNACK 0x00
		a< SUBACK 1` + strings.Repeat(" 0x00", n+1) + `
		crash
		put topic:LONG/2000 offline
		a> CONNECT id=a; PUBLISH LONG/1; PUBLISH LONG/1999; PUBLISH LONG/2000 qos=1 id=1
		a< CONNACK 0x00 present
		a< PUBACK 1
		a< PUBLISH LONG/1
		a< PUBLISH LONG/2000`
	synctest.Test(t, func(t *testing.T) { runScript(t, strings.ReplaceAll(script, "LONG", strings.Repeat("x", 43))) })
}

func TestBridgeGetsAtMostTwentyUnfinishedQoS2Messages(t *testing.T) {
	script := `b> HEX 10 0d 0004 4d515454 84 00 003c 0001 62; SUBSCRIBE 1 t:qos=2
		b< CONNACK 0x00
		b< SUBACK 1 0x02
		p> CONNECT id=p clean` + numbered(30, "; PUBLISH t qos=2 id=%[1]d p=%[1]d") + `
		p drops` + numbered(20, "\nb< PUBLISH t qos=2 id=$m%[1]dx p=%[1]d") + `
		b< nothing
		b> PUBREC $m1x
		b< PUBREL $m1x
		b> PUBCOMP $m1x
		b< PUBLISH t qos=2 id=$next p=21`
	synctest.Test(t, func(t *testing.T) { runScript(t, script) })
}

// A publisher replaces a retained message while a client subscribes. The client must not get the old message after the
// new one. The two messages have different QoS levels, so separate goroutines deliver them and can race.
func TestRetainedMessageNeverFollowsItsReplacement(t *testing.T) {
	const rounds, topics = 50, 64
	synctest.Test(t, func(t *testing.T) {
		ln := frontendtest.NewPipeListener()
		serveOn(t, "mqtt", ln)
		sub, pub := newPeer(ln.Dial(t)), newPeer(ln.Dial(t))
		defer sub.HangUp()
		defer pub.HangUp()
		must(t, sub.connect("v=5 id=s clean rm=1000"))
		must(t, pub.connect("v=5 id=p clean"))
		for round := range rounds {
			must(t, pub.write(numbered(topics, fmt.Sprintf("PUBLISH %d/%%02d retain p=old;", round))+"PINGREQ"))
			synctest.Wait()
			must(t, sub.write(fmt.Sprintf("SUBSCRIBE 1 %d/#:qos=1", round)))
			topic, last := fmt.Sprintf("%d/01", round), ""
			must(t, pub.write("PUBLISH "+topic+" retain qos=1 id=1 p=new"))
			for {
				pk, err := sub.await(packets.Publish, time.Second)
				if err != nil {
					break
				}
				if pk.TopicName == topic {
					last = string(pk.Payload)
				}
			}
			equal(t, "last value", last, "new")
		}
	})
}

// A message that is published after SUBACK arrives through the subscription, so the replay must not repeat it. Here the
// replay is late because it waits for an earlier one, whose messages the client has not acknowledged yet.
func TestRetainedMessagePublishedAfterSubackArrivesOnce(t *testing.T) {
	const backlog = 3*replayBatchMessages + 1 // more than a replay queues without acknowledgements
	for _, session := range []string{"clean", "expiry=60"} {
		synctest.Test(t, func(t *testing.T) {
			ln := frontendtest.NewPipeListener()
			serveOn(t, "mqtt", ln)
			sub, pub := newPeer(ln.Dial(t)), newPeer(ln.Dial(t))
			defer sub.HangUp()
			defer pub.HangUp()
			must(t, sub.connect("v=5 id=s rm=1 "+session))
			must(t, pub.connect("v=5 id=p clean"))
			step := func(p *peer, script string) {
				must(t, p.write(script))
				time.Sleep(time.Second)
			}
			step(pub, numbered(backlog, "PUBLISH backlog/%[1]d retain qos=1 id=%[1]d p=x;")+
				"PUBLISH b/kept retain qos=1 id=2001 p=old; PUBLISH b/replaced retain qos=1 id=2002 p=old")
			step(sub, "SUBSCRIBE 1 backlog/#:qos=1; SUBSCRIBE 2 a:qos=1 b/+:qos=1")
			step(pub, "PUBLISH a retain qos=1 id=2003 p=new; PUBLISH b/added retain qos=1 id=2004 p=new; "+
				"PUBLISH b/replaced retain qos=1 id=2005 p=new")
			var got []string
			for {
				pk, err := sub.await(packets.Publish, time.Second)
				if err != nil {
					break
				}
				must(t, sub.write(fmt.Sprint("PUBACK ", pk.PacketID)))
				if !strings.HasPrefix(pk.TopicName, "backlog/") {
					got = append(got, fmt.Sprintf("%s=%s retain=%t", pk.TopicName, pk.Payload, pk.FixedHeader.Retain))
				}
			}
			equal(t, "messages", strings.Join(got, ", "),
				"b/kept=old retain=true, a=new retain=false, b/added=new retain=false, b/replaced=new retain=false")
		})
	}
}
