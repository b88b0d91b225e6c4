package jms

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// TestBackoffSurvivesFailover runs testdata/Redelivery.java, and kills the primary in the middle of the schedule.
func TestBackoffSurvivesFailover(t *testing.T) {
	conformanceOnly(t)
	program := compile(t, "client5", "Suite.java", "Redelivery.java")
	example, err := os.ReadFile("../../configs/activemq.yaml")
	must(t, err)
	config := strings.NewReplacer(
		"delay: 1s, multiplier: 5", "delay: 200ms, multiplier: 2",
		"/etc/broker/activemq.acl", writeFile(t, "acl", "user "+clusterUser+"\nqueue all *\ntopic readwrite #\n"),
	).Replace(string(example))
	brokers := startCluster(t, "--config", writeFile(t, "broker.yaml", config))
	primary := awaitPrimary(t, brokers)
	url := fmt.Sprintf("failover:(tcp://%s,tcp://%s)?randomize=false", brokers[0].Listeners["openwire"], brokers[1].Listeners["openwire"])

	finished := make(chan struct{})
	defer func() { <-finished }()
	go func() {
		defer close(finished)
		t.Run("Java", func(t *testing.T) {
			program.runSuite(t, "-Duser="+clusterUser, "-Dpassword="+clusterPassword, "Suite", "Redelivery", url)
		})
	}()
	await(t, "three redeliveries", func() bool {
		var queue struct{ Stats struct{ Redelivered int } }
		return primary.get(t, "queues/brokerRetries", &queue) && queue.Stats.Redelivered >= 3
	})
	primary.Kill()
}

func TestOneBadJobDoesNotFailPrefetchedJobs(t *testing.T) {
	conformanceOnly(t)
	program := compile(t, "qpid2", "Suite.java", "Qpid.java", "Prefetched.java")
	for client, url := range map[string]func(*harness.Node) string{"activemq": brokerURL, "qpid": amqpURL} {
		t.Run(client, func(t *testing.T) {
			t.Parallel() // This test spends most of its time waiting.
			n := startAMQPBroker(t)
			program.runSuite(t, "-Dadmin="+n.Admin, "Suite", "Prefetched", url(n),
				"crashTransacted", "crashClientAcknowledge", "crashDurableTransacted", "crashDurableClientAcknowledge",
				"closeQueueWorker", "closeDurableWorker")
			n = startAMQPBroker(t, "--config", writeFile(t, "broker.yaml", "ack_timeout: 2s"))
			program.runSuite(t, "-Dadmin="+n.Admin, "-Dpause=25000", "Suite", "Prefetched", url(n), "slowJob")
		})
	}
}
