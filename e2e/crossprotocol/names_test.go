package crossprotocol

import (
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

func TestOneNamespace(t *testing.T) {
	n := harness.StartNode(t, harness.WithAllProtocols("--memory", "--set", `policies=[{match: "ordered-*", fifo: true}]`)...)
	for name, test := range map[string]func(*testing.T, *harness.Node){
		"topics": topicsKeepTheirNames, "queues": queuesAreReadAlike, "durable list": durableSubscriptionToAList,
		"FIFO by prefix": fifoQueueByPrefixPolicy, "foreign wildcards": foreignWildcardsAreLogged,
	} {
		t.Run(name, func(t *testing.T) { test(t, n) })
	}
}

func topicsKeepTheirNames(t *testing.T, n *harness.Node) {
	jms, exact, stomp := dialJMS(t, n), dialJMS(t, n), harness.DialSTOMP(t, n.STOMP)
	jms.subscribe(openwiretest.Topic("*.*.>.>"), "")
	exact.subscribe(openwiretest.Topic("p.a.b"), "")
	stomp.Must(t, "SUBSCRIBE", "", "id", "1", "destination", "/topic/p.>,$p.*")
	sender := harness.DialSTOMP(t, n.STOMP)
	for _, name := range []string{"p.a/b", "p.a%2Fb", "p.a%2Eb", "p.a%20b", "p.a b", "p.100%", "p.#", "p.+", "p.a*b", "$p.a", "p.a.b"} {
		m := jms.Text(openwiretest.Topic(name), name)
		m.ReplyTo = m.Destination
		jms.must(jms.Request(m))
		sender.Must(t, "SEND", name, "destination", "/topic/"+name, "reply-to", "/topic/"+name)
		for range 2 {
			d, h := jms.dispatch(), stomp.Next(t).Headers
			jms.must(jms.Ack(d))
			if d.Message.Destination.Name != name || d.Message.ReplyTo.Name != name || h["destination"] != "/topic/"+name || h["reply-to"] != "/topic/"+name {
				t.Errorf("a message to %s reached JMS as %v with the reply topic %v, and STOMP as %v", name, d.Message.Destination, d.Message.ReplyTo, h)
			}
		}
	}
	exact.expect(wire.TypeTextMessage, "p.a.b", nil)
}

func queuesAreReadAlike(t *testing.T, n *harness.Node) {
	jms, stomp, sqs := dialJMS(t, n), harness.DialSTOMP(t, n.STOMP), harness.DialSQS(t, n)
	for name, queues := range map[string][]string{
		"a,b": {"a", "b"}, "c.eu, d/e,c.eu,": {"c.eu", "d/e"}, "f%20g": {"f%20g"}, "h,queue://i?x=1&consumer.exclusive=true": {"h", "i"},
	} {
		jms.must(jms.Send(openwiretest.Queue(name), "m"))
		stomp.Must(t, "SEND", "m", "destination", "/queue/"+name)
		for _, queue := range queues {
			var found struct{ QueueURL string }
			jms.must(sqs.Call("GetQueueUrl", map[string]string{"QueueName": queue}, &found))
			if got := sqs.Attributes(t, found.QueueURL)["ApproximateNumberOfMessages"]; got != "2" {
				t.Errorf("after one JMS and one STOMP send to %q, the queue %q has %s messages", name, queue, got)
			}
		}
	}
}

func durableSubscriptionToAList(t *testing.T, n *harness.Node) {
	jms := dialJMS(t, n)
	resume := func(topics string, send []string, want ...string) {
		t.Helper()
		for _, topic := range send {
			jms.must(jms.Send(openwiretest.Topic(topic), topic))
		}
		stomp := harness.DialSTOMP(t, n.STOMP, "client-id", "list")
		stomp.Must(t, "SUBSCRIBE", "", "id", "1", "destination", "/topic/"+topics, "activemq.subscriptionName", "s")
		jms.must(jms.Send(openwiretest.Topic("x"), "x"))
		for _, topic := range append(want, "x") {
			if got := stomp.Next(t).Headers["destination"]; got != "/topic/"+topic {
				t.Fatalf("the subscription to %s received a message of %s, want %s", topics, got, topic)
			}
		}
		stomp.Must(t, "DISCONNECT", "")
	}
	resume("x,y", nil)
	resume("y,/topic/x", []string{"y", "z", "x"}, "y", "x")
	resume("x", []string{"y"}) // a different list starts a new subscription
}

func fifoQueueByPrefixPolicy(t *testing.T, n *harness.Node) {
	jms, queue := dialJMS(t, n), openwiretest.Queue("ordered-eu.new")
	m := jms.Text(queue, "m")
	m.GroupID = "g"
	jms.must(jms.Request(m))
	if err := jms.Send(queue, "no group"); err == nil || !strings.Contains(err.Error(), "JMSXGroupID") {
		t.Errorf("a send without a group returned %v, want an error that names JMSXGroupID", err)
	}
}

func foreignWildcardsAreLogged(t *testing.T, n *harness.Node) {
	dialJMS(t, n).subscribe(openwiretest.Topic("jms.#"), "")
	harness.DialSTOMP(t, n.STOMP).Must(t, "SUBSCRIBE", "", "id", "1", "destination", "/topic/stomp/+")
	harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "foreign"}).Subscribe(t, "mqtt.>", 0)
	for _, example := range []string{"as in jms.>", "as in stomp.*", "as in mqtt/#"} {
		if err := harness.Eventually(time.Minute, func() (bool, error) {
			return strings.Contains(n.Log.String(), example), nil
		}); err != nil {
			t.Errorf("no warning has the example %q: %v", example, err)
		}
	}
}
