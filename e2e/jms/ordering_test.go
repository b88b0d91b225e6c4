package jms

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
)

func TestFIFOGroupCompletesInOrder(t *testing.T) {
	conformanceOnly(t)
	program := compile(t, "qpid2", "Suite.java", "Qpid.java", "Ordering.java")
	config := writeFile(t, "broker.yaml", `policies: [{match: "retried*", redelivery: {delay: 10ms}}]`)
	n := startAMQPBroker(t, "--config", config)
	t.Run("activemq-client", func(t *testing.T) {
		program.runSuite(t, "-Dsuffix=.openwire.fifo", "-Dtimeout=15000", "Suite", "Ordering", brokerURL(n))
	})
	t.Run("qpid", func(t *testing.T) {
		program.runSuite(t, "-Dsuffix=.amqp.fifo", "-Dtimeout=15000", "Suite", "Ordering", amqpURL(n))
	})
	t.Run("ActiveMQ", func(t *testing.T) {
		program.runSuite(t, "-Dsuffix=", "Suite", "Ordering", startReference(t),
			"commitBatches", "commitSelectedBatches", "acknowledgeBatches", "listenerThrows", "listenerRollsBack")
	})
}

// priorityPrograms returns programs for Priorities.java.
func priorityPrograms(seed uint64, n int) []string {
	random := rand.New(rand.NewPCG(seed, 0))
	programs := []string{"c404r9rra", "t404r9rra", "c099rra", "c909rra"}
	for len(programs) < n {
		program := []string{"c", "t"}[random.IntN(2)]
		buffered, unacknowledged := 0, 0
		for range 14 {
			switch step := random.IntN(8); {
			case step == 0 && unacknowledged > 1:
				program += "a"
				unacknowledged = 0
			case step < 4 && buffered > 0:
				program += "r"
				buffered--
				unacknowledged++
			default:
				program += strconv.Itoa(4 * random.IntN(3))
				buffered++
			}
		}
		if unacknowledged > 0 {
			programs = append(programs, program+"a")
		}
	}
	slices.Sort(programs)
	return slices.Compact(programs)
}

// A batch acknowledgement names only its first and last message, which is ambiguous if the client consumes by priority.
func TestBatchAcknowledgementKeepsUnseenMessages(t *testing.T) {
	conformanceOnly(t)
	const seed = 1
	programs := priorityPrograms(seed, 1000)
	java := compile(t, "client5", "Priorities.java")
	run := func(url string) map[string]string {
		const threads = "-Djava.util.concurrent.ForkJoinPool.common.parallelism=8"
		return java.results(t, append([]string{threads, "Priorities", url}, programs...)...)
	}
	ours, theirs := run(brokerURL(startBroker(t))), run(startReference(t))
	for _, p := range programs {
		if ours[p] != "[]" && ours[p] != theirs[p] {
			t.Errorf("seed %d, program %s: LeaseMQ lost %s, and ActiveMQ %s", seed, p, ours[p], theirs[p])
		}
	}
}
