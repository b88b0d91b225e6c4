package destination_test

import (
	"net"
	"sync"
	"testing"
	"time"

	gostomp "github.com/go-stomp/stomp/v3"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/frontends/amqp"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/openwire"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/frontends/stomp"
	"github.com/leasemq/broker/plugins/plugintest"
)

// stallingCommitter blocks commits while stall is locked.
type stallingCommitter struct {
	core.Committer
	stall sync.RWMutex
}

func (s *stallingCommitter) Submit(c *change.Change, done func(change.Pos, error)) {
	s.stall.RLock()
	defer s.stall.RUnlock()
	s.Committer.Submit(c, done)
}

// dialStalled connects to a frontend whose disk hangs in another client's commit until the test ends.
func dialStalled(t *testing.T, p frontendtest.Plugin) net.Conn {
	plugintest.Init(t, p)
	disk := new(stallingCommitter)
	engine := frontendtest.NewEngine(t, frontendtest.WithPlugins(p), func(o *core.Options) {
		disk.Committer = o.Committer
		o.Committer = disk
	})
	addresses, _ := frontendtest.Serve(t, p, engine)
	disk.stall.Lock()
	t.Cleanup(disk.stall.Unlock)
	tx := engine.Client(core.Principal{Broker: true}).Begin()
	must(t, tx.PutRecord("other", []byte("x")))
	must(t, tx.CommitAsync(func([]core.Published, error) {}))

	conn, err := net.Dial("tcp", addresses[p.Listeners()[0].Name])
	must(t, err)
	timeout := time.AfterFunc(20*time.Second, func() { _ = conn.Close() })
	t.Cleanup(func() {
		timeout.Stop()
		_ = conn.Close()
	})
	return conn
}

func TestNonDurableSubscriberNeedsNoCommit(t *testing.T) {
	t.Run("STOMP", func(t *testing.T) {
		c, err := gostomp.Connect(dialStalled(t, stomp.New()), gostomp.ConnOpt.Logger(silent{}))
		must(t, err)
		sub, err := c.Subscribe("/topic/t", gostomp.AckAuto)
		must(t, err)
		must(t, sub.Unsubscribe()) // waits for a receipt
		must(t, c.Disconnect())
	})
	t.Run("OpenWire", func(t *testing.T) {
		p := openwire.New()
		p.Config().(*openwire.Config).Listen = ":0"
		c, err := openwiretest.Connect(dialStalled(t, p), wire.ConnectionInfo{ClientID: "c"})
		must(t, err)
		for _, topic := range []string{"t", "ActiveMQ.Advisory.TempQueue,ActiveMQ.Advisory.TempTopic"} {
			_, err = c.Subscribe(wire.ConsumerInfo{Destination: openwiretest.Topic(topic), PrefetchSize: 1})
			must(t, err)
		}
	})
	t.Run("AMQP", func(t *testing.T) {
		p := amqp.New()
		p.Config().(*amqp.Config).Listen = ":0"
		c, err := amqptest.Connect(dialStalled(t, p), amqptest.Options{})
		must(t, err)
		link, err := c.Attach(amqptest.Receiver("topic://t"))
		must(t, err)
		must(t, c.Detach(link.Handle, true))
	})
}
