package openwire_test

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

func TestRangesOfAClientThatConsumesByPriority(t *testing.T) {
	for name, test := range map[string]struct {
		priorities []int8
		acks       [][]int // positions of the messages of each acknowledgement, in the order of their consumption
		left       []string
	}{
		"reversed":          {[]int8{1, 5, 9}, [][]int{{2, 1, 0}}, nil},
		"skipped":           {[]int8{9, 1, 9, 9}, [][]int{{0, 2, 3}}, []string{"1"}},
		"deduced by count":  {[]int8{4, 9, 9, 9}, [][]int{{1, 2, 0}}, []string{"3"}},
		"ambiguous":         {[]int8{1, 9, 5, 7}, [][]int{{1, 3, 0}}, []string{"2", "3"}},
		"known to reorder":  {[]int8{8, 1, 5, 7, 9}, [][]int{{4}, {0, 3, 2}}, []string{"1", "3"}},
		"in dispatch order": {[]int8{8, 1, 5, 7}, [][]int{{0, 1, 2}}, []string{"3"}},
	} {
		for _, transacted := range []bool{false, true} {
			t.Run(name+"/transacted="+strconv.FormatBool(transacted), func(t *testing.T) {
				f, q := start(t), openwiretest.Queue("q")
				c := f.connect()
				id := c.consume(q, 10)
				var got []*wire.MessageDispatch
				for i, priority := range test.priorities {
					m := c.Text(q, strconv.Itoa(i))
					m.Priority = priority
					c.do(m)
					got = append(got, c.next())
				}
				for _, positions := range test.acks {
					var consumed []*wire.MessageDispatch
					for _, i := range positions {
						consumed = append(consumed, got[i])
					}
					if !transacted {
						c.do(rangeAck(wire.AckStandard, wire.TransactionID{}, consumed...))
						continue
					}
					c.do(c.tx(1, wire.TxBegin))
					c.do(rangeAck(wire.AckStandard, c.txID(1), consumed...))
					c.do(c.tx(1, wire.TxCommitOnePhase))
				}
				f.wantMessages("q", int64(len(test.left)), int64(len(test.left)))
				c.do(&wire.RemoveInfo{ObjectID: id, LastDeliveredSequenceID: -2})
				c.consume(q, 10)
				c.expect(test.left...)
			})
		}
	}
}

func TestConsumerMayWaitForAFullBatchOfAcknowledgements(t *testing.T) {
	for name, info := range map[string]wire.ConsumerInfo{
		"optimized": {Destination: openwiretest.Queue("q"), PrefetchSize: 4, OptimizedAcknowledge: true},
		"durable":   {Destination: openwiretest.Topic("t"), PrefetchSize: 4, SubscriptionName: "s"},
	} {
		t.Run(name, func(t *testing.T) {
			f := start(t, func(c *configs.Config) { c.AckTimeout = time.Millisecond })
			c := f.connectAs(wire.ConnectionInfo{ClientID: "app"})
			c.subscribe(info)
			c.send(info.Destination, "1")
			c.expect("1")
			// Two disconnections in sequence show that the broker has checked the timeouts in the meantime.
			for _, name := range []string{"a", "b"} {
				silent := f.connect()
				silent.send(openwiretest.Queue(name), "1")
				silent.consume(openwiretest.Queue(name), 4)
				silent.expect("1")
				_, err := silent.Receive(openwiretest.Timeout)
				wantException(t, err, "javax.jms.JMSException")
			}
			f.connect().send(info.Destination, "2", "3")
			c.expect("2", "3")
			_, err := c.Receive(openwiretest.Timeout)
			wantException(t, err, "javax.jms.JMSException")
		})
	}
}

func TestRefusedAcknowledgementRequeuesItsMessage(t *testing.T) {
	f, q := start(t), openwiretest.Queue("q")
	c := f.connect()
	id := c.consume(q, 0)
	receive := func(text string) *wire.MessageDispatch {
		c.send(q, text)
		c.do(&wire.MessagePull{ConsumerID: id})
		return c.expect(text)[0]
	}
	purged := receive("purged")
	if err := f.core.Purge(t.Context(), "q"); err != nil {
		t.Fatal(err)
	}
	c.do(openwiretest.NewAck(purged, wire.AckPoison)) // a message that is already gone causes no refusal

	refused := receive("refused")
	writeOnly, err := access.Parse(strings.NewReader("queue write q\n"))
	if err != nil {
		t.Fatal(err)
	}
	f.acl.Store(writeOnly)
	wantException(t, c.Request(openwiretest.NewAck(refused, wire.AckStandard)), "java.lang.SecurityException")
	f.acl.Store(nil)
	other := f.connect()
	other.consume(q, 1)
	other.expect("refused")
}
