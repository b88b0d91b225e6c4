package bridge

import (
	"fmt"
	"testing"
)

// Names of the clients in a ledger.
const (
	oldProducer = "old producer"
	oldConsumer = "old consumer"
	newProducer = "new producer"
	newConsumer = "new consumer"
)

// application is a producer and a consumer that work with both brokers. Each function starts a client of the
// broker at an address, and returns the function that ends it.
type application struct {
	produce, consume func(name, address string) (stop func())
}

// queueMigration moves an application from another broker to LeaseMQ, while an incoming link drains the old queue.
type queueMigration struct {
	app        application
	ledger     *ledger
	queue      string
	oldAddress string
	oldIsEmpty func() error
	listener   string      // of LeaseMQ
	config     string      // the guide's configuration
	prepare    func(*site) // creates the queues in LeaseMQ
}

// run moves the consumer and then the producer, while messages flow. It returns the numbers in their order of arrival.
func (m queueMigration) run(t *testing.T) []int {
	stopOldConsumer := m.app.consume(oldConsumer, m.oldAddress)
	stopOldProducer := m.app.produce(oldProducer, m.oldAddress)
	m.ledger.awaitTraffic(oldProducer, oldConsumer)

	local := m.startLinks(t)
	stopConsumer := m.app.consume(newConsumer, local.addrs[m.listener])
	stopOldConsumer()
	m.ledger.awaitTraffic(oldProducer, newConsumer)

	stopProducer := m.app.produce(newProducer, local.addrs[m.listener])
	m.ledger.awaitTraffic(oldProducer, newProducer, newConsumer)
	stopOldProducer()
	await(t, "the old queue to be empty", m.oldIsEmpty)
	return m.removeLinks(local, stopProducer, stopConsumer)
}

// runInOrder is like run, but follows the procedure that preserves the order of messages.
func (m queueMigration) runInOrder(t *testing.T) []int {
	stopOldConsumer := m.app.consume(oldConsumer, m.oldAddress)
	stopOldProducer := m.app.produce(oldProducer, m.oldAddress)
	m.ledger.awaitTraffic(oldProducer, oldConsumer)
	stopOldConsumer()

	local := m.startLinks(t)
	stopConsumer := m.app.consume(newConsumer, local.addrs[m.listener])
	m.ledger.awaitTraffic(oldProducer, newConsumer)

	stopOldProducer()
	await(t, "the old queue to be empty", m.oldIsEmpty)
	stopProducer := m.app.produce(newProducer, local.addrs[m.listener])
	return m.removeLinks(local, stopProducer, stopConsumer)
}

// startLinks starts LeaseMQ with the guide's configuration, and waits until messages have crossed the link.
func (m queueMigration) startLinks(t *testing.T) *site {
	local := newSite(t).start("{}")
	m.prepare(local)
	local.node.Stop()
	local.start("%s", m.config)
	await(t, "the link's share of the messages", func() error {
		if n := local.stats(m.queue).Messages; n < stepMessages {
			links, _ := local.links()
			return fmt.Errorf("got %d; links: %+v", n, links)
		}
		return nil
	})
	return local
}

// removeLinks restarts LeaseMQ without the remote while messages are waiting, and verifies the ledger.
func (m queueMigration) removeLinks(local *site, stopProducer, stopConsumer func()) []int {
	stopConsumer()
	m.ledger.awaitTraffic(newProducer)
	stopProducer()
	local.node.Stop()
	local.start("{}")

	stopProducer = m.app.produce(newProducer, local.addrs[m.listener])
	stopConsumer = m.app.consume(newConsumer, local.addrs[m.listener])
	defer stopConsumer()
	m.ledger.awaitTraffic(newProducer, newConsumer)
	stopProducer()
	local.awaitMessages(m.queue, 0)
	return m.ledger.verify(0)
}

// topicMigration moves an application from another broker to LeaseMQ, while an outgoing link feeds the old subscriber.
type topicMigration struct {
	app                              application
	ledger                           *ledger
	stopOldProducer, stopOldConsumer func()
}

// startTopicMigration starts the application on the other broker.
func startTopicMigration(app application, l *ledger, oldAddress string) topicMigration {
	m := topicMigration{app: app, ledger: l}
	m.stopOldConsumer = app.consume(oldConsumer, oldAddress)
	m.stopOldProducer = app.produce(oldProducer, oldAddress)
	l.awaitTraffic(oldProducer, oldConsumer)
	return m
}

// finish moves the publisher and then the subscriber to LeaseMQ's address, while messages flow. It verifies the ledger.
func (m topicMigration) finish(address string) {
	l := m.ledger
	stopProducer := m.app.produce(newProducer, address)
	l.awaitTraffic(oldProducer, newProducer, oldConsumer)
	m.stopOldProducer()
	l.awaitTraffic(newProducer, oldConsumer)

	stopConsumer := m.app.consume(newConsumer, address)
	defer stopConsumer()
	subscribed := l.issuedSoFar()
	l.awaitArrival(oldConsumer, subscribed)
	m.stopOldConsumer()
	l.awaitTraffic(newProducer, newConsumer)
	stopProducer()
	l.awaitArrival(newConsumer, l.issuedSoFar()-1)

	// Only the messages that both subscriptions have received may be repeats.
	l.verify(l.overlap(oldConsumer, newConsumer))
}
