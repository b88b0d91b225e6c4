package jms

import (
	"fmt"
	"maps"
	"strconv"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// txRecovery makes OpenEJB use one branch for a bean's incoming and outgoing connections. By default, it treats them as
// two resources.
const txRecovery = "-DDefault Transaction Manager.TxRecovery=true"

// sendOutside makes OpenEJB send a bean's messages outside its transaction.
const sendOutside = "-DDefault JMS Connection Factory.TransactionSupport=none"

// startBeans runs testdata/Beans.java until the test ends, and returns its output.
func startBeans(t *testing.T, url string, properties ...string) *harness.LogBuffer {
	t.Helper()
	cmd := compile(t, "openejb", "Beans.java").command(t.Context(), append(properties, "Beans", url)...)
	log := new(harness.LogBuffer)
	cmd.Dir = t.TempDir()
	cmd.Stdout, cmd.Stderr = log, log
	must(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Wait() // The end of the test's context kills the process.
		if text := log.String(); t.Failed() {
			t.Logf("end of the container's log:\n%s", text[max(0, len(text)-8000):])
		}
	})
	await(t, "the container to start", func() bool { return strings.Contains(log.String(), "DEPLOYED") })
	return log
}

// sendNumbers sends the numbers from first to last to a queue.
func sendNumbers(t *testing.T, n *harness.Node, queue string, first, last int) {
	t.Helper()
	client := harness.DialSTOMP(t, n.STOMP, "login", clusterUser, "passcode", clusterPassword)
	for i := first; i <= last; i++ {
		client.Must(t, "SEND", strconv.Itoa(i), "destination", "/queue/"+queue, "persistent", "true", "amq-msg-type", "text")
	}
}

func TestMessageDrivenBeans(t *testing.T) {
	conformanceOnly(t)
	t.Run("default", func(t *testing.T) {
		n := startBroker(t)
		log := startBeans(t, brokerURL(n))
		if calls := processThree(t, n, log, "plain"); calls != 3 {
			t.Errorf("three messages caused %d calls", calls)
		}
		testSecondResource(t, n, log)
	})
	t.Run("a transaction cannot span failover connections", func(t *testing.T) {
		n := startBroker(t)
		processThree(t, n, startBeans(t, "failover:("+brokerURL(n)+")", txRecovery), "requests")
		wantThree(t, n, "ActiveMQ.DLQ")
	})
	for name, property := range map[string]string{
		"reply in the transaction":      txRecovery,
		"reply outside the transaction": sendOutside,
	} {
		t.Run(name, func(t *testing.T) {
			n := startBroker(t)
			if calls := processThree(t, n, startBeans(t, brokerURL(n), property), "requests"); calls != 3 {
				t.Errorf("three requests caused %d calls", calls)
			}
			wantThree(t, n, "replies")
		})
	}
}

// processThree sends three messages to a bean, waits until its queue is empty, and returns the number of its calls.
func processThree(t *testing.T, n *harness.Node, log *harness.LogBuffer, queue string) int {
	t.Helper()
	sendNumbers(t, n, queue, 1, 3)
	calls := func() int { return strings.Count(log.String(), "CALL "+queue) }
	await(t, "the bean to empty "+queue, func() bool { return calls() >= 3 && queueStats(t, n, queue).Messages == 0 })
	return calls()
}

func wantThree(t *testing.T, n *harness.Node, queue string) {
	t.Helper()
	want := map[string]int{"1": 1, "2": 1, "3": 1}
	if got := drain(t, n, queue); !maps.Equal(got, want) {
		t.Errorf("%s holds %v, want %v", queue, got, want)
	}
}

func testSecondResource(t *testing.T, n *harness.Node, log *harness.LogBuffer) {
	processThree(t, n, log, "two")
	wantThree(t, n, "ActiveMQ.DLQ")
	if strings.Contains(log.String(), "DATABASE COMMITTED") {
		t.Error("the second resource committed")
	}
	if !strings.Contains(n.Log.String(), "does not support two-phase commit") {
		t.Error("the broker logged no warning about the prepare")
	}
}

// Each request must end as a reply or a dead letter.
func TestMessageDrivenBeanSurvivesFailovers(t *testing.T) {
	conformanceOnly(t)
	const requests, kills = 2000, 3
	brokers := startCluster(t)
	primary := awaitPrimary(t, brokers)
	sendNumbers(t, primary.Node, "requests", 1, requests)
	url := fmt.Sprintf("failover:(tcp://%s,tcp://%s)?maxReconnectDelay=500",
		brokers[0].Listeners["openwire"], brokers[1].Listeners["openwire"])
	const adapter = "-DDefault JMS Resource Adapter."
	log := startBeans(t, url, sendOutside, adapter+"UserName="+clusterUser, adapter+"Password="+clusterPassword)
	for kill := 1; kill <= kills; kill++ {
		await(t, "more calls", func() bool { return strings.Count(log.String(), "CALL ") >= kill*requests/(kills+2) })
		primary.Kill()
		primary.start(t)
		primary.AwaitListeners(primary.ports)
		primary = awaitPrimary(t, brokers)
	}
	await(t, "the bean to empty its queue", func() bool { return queueStats(t, primary.Node, "requests").Messages == 0 })
	replies, dead := drain(t, primary.Node, "replies"), drain(t, primary.Node, "ActiveMQ.DLQ")
	for i := 1; i <= requests; i++ {
		if body := strconv.Itoa(i); replies[body]+dead[body] == 0 {
			t.Errorf("request %d has %d replies and %d dead letters", i, replies[body], dead[body])
		}
	}
	if len(dead) > requests/10 {
		t.Error("the bean did not recover")
	}
	t.Logf("%d calls, %d replies, %d dead letters", strings.Count(log.String(), "CALL "), len(replies), len(dead))
}
