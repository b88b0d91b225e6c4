package jms

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// TestTopicsThroughAnotherShard connects to shard 1, although topics, client IDs and temporary destinations are on
// shard 0.
func TestTopicsThroughAnotherShard(t *testing.T) {
	conformanceOnly(t)
	p := compile(t, "client5", "Suite.java", "Topics.java")
	cluster := harness.StartShards(t, 2)
	p.runSuite(t, "Suite", "Topics", "tcp://"+cluster.Shards[1].Primary().Addr("openwire"))
}

const shardKills = 8

// startShards starts a cluster whose policies place the queues of the Java programs.
func startShards(t *testing.T, shards int) *harness.Cluster {
	t.Helper()
	return harness.StartShards(t, shards, "--frontends", "sqs,stomp,mqtt,openwire",
		"--set", `policies=[{match: orders, shards: all}, {match: ledger, shards: all}, {match: "partitioned.>", shards: all}, `+
			`{match: "on1.>", shards: [1]}, {match: "on2.>", shards: [2]}]`)
}

// TestFailoverProducerMovesBetweenShards is TestSpringApplicationSurvivesFailovers for partitioned queues. The client
// reconnects to a random node of any shard, so it can replay a send through another shard.
func TestFailoverProducerMovesBetweenShards(t *testing.T) {
	conformanceOnly(t)
	random := harness.NewRand(t)
	program := compile(t, "spring5", "Qpid.java", "SpringApplication.java")
	c := startShards(t, 2)
	var urls []string
	for _, m := range c.Brokers() {
		urls = append(urls, brokerURL(m.Node))
	}
	app := startSpring(t, program, "failover:("+strings.Join(urls, ",")+")")
	for kill := range shardKills {
		app.awaitProgress(t, 200+random.IntN(400))
		s := c.Shards[kill%len(c.Shards)]
		primary := s.Primary()
		primary.Kill()
		s.Primary()
		primary.Start()
		s.AwaitHealthy()
		t.Logf("killed %s: %d sent, %d received", primary.Name, app.count("sent"), app.count("received"))
	}
	app.verify(t, c.Shards[0].Primary().Node)
}

func TestFeaturesAcrossShards(t *testing.T) {
	conformanceOnly(t)
	program := compile(t, "client5", "Suite.java", "Shards.java")
	var urls []string
	for _, s := range startShards(t, 3).Shards {
		urls = append(urls, brokerURL(s.Standby().Node))
	}
	program.runSuite(t, "-Dshards="+strings.Join(urls, ","), "Suite", "Shards", urls[0])
}
