package destination_test

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	gostomp "github.com/go-stomp/stomp/v3"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/claim"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/plugins"
)

const homeDown = "shard 0"

func TestClientIDIsExclusiveAcrossShards(t *testing.T) {
	for _, pair := range [][2]int{{0, 1}, {1, 0}, {1, 2}} {
		t.Run(fmt.Sprint(pair), func(t *testing.T) {
			s := newShards(t, 3)
			holder := s.stomp(pair[0], "id")
			_, err := s.tryJMS(pair[1], wire.ConnectionInfo{ClientID: "id"})
			wantText(t, err, "InvalidClientIDException")
			must(t, holder.Disconnect())
			s.jms(pair[1], wire.ConnectionInfo{ClientID: "id"})
		})
	}
}

func TestFailoverToAnotherShardTakesOverTheOldConnection(t *testing.T) {
	s := newShards(t, 3)
	s.declare("work", 0)
	must(t, s.stomp(0, "").Send("/queue/work", "text/plain", []byte("held"), gostomp.SendOpt.Receipt, gostomp.SendOpt.NoContentLength))
	for _, clientID := range []string{"chosen", "ID:generated"} {
		info := wire.ConnectionInfo{ConnectionID: "ID:a", ClientID: clientID, FaultTolerant: true}
		var old *jms
		for _, shard := range []int{1, 2, 0, 1} {
			c := s.jms(shard, info)
			if old != nil {
				must(t, old.awaitClose())
			}
			c.temporary(wire.TempQueue, "1")
			c.consume(openwiretest.Queue("work"), "")
			c.expect("held")
			old = c
		}
		must(t, old.Request(&wire.RemoveInfo{ObjectID: info.ConnectionID}))
		must(t, old.Request(&wire.DestinationInfo{
			Destination: wire.Destination{Kind: wire.TempQueue, Name: "ID:a:1"}, Operation: wire.DestinationRemove,
		}))
	}
}

func TestFailoverWaitsForTheClaimsOfASilentShard(t *testing.T) {
	s := newShards(t, 2)
	info := wire.ConnectionInfo{ConnectionID: "ID:a", ClientID: "id", FaultTolerant: true}
	old, watcher := s.jms(1, info), s.jms(0, wire.ConnectionInfo{})
	d := old.temporary(wire.TempQueue, "1")
	s.Network.Pause(1, 0)
	c := s.jms(0, info)
	must(t, old.awaitClose())
	watcher.awaitAdvisory(d, false)
	c.temporary(wire.TempQueue, "1")
}

func TestLostLinkEndsHoldersBeforeItsClaimsAreReleased(t *testing.T) {
	s := newShards(t, 2)
	held, stillHeld := claim.Claim{Key: claim.Key{Space: "test/", Name: "a"}}, make(chan []string, 1)
	lost := func(error) {
		time.Sleep(100 * time.Millisecond) // gives the home shard time to release the claim too early
		names, _ := s.Client(0).Claims().List(t.Context(), held.Space)
		stillHeld <- names
	}
	must(t, s.Client(1).Claims().NewSession(claim.Holder{Lost: lost}).Acquire(t.Context(), held))
	s.Network.DropFrames(1, 0, 1, true) // ends the link, but lets shard 1 tell the home shard
	_, err := s.Client(1).Claims().List(t.Context(), held.Space)
	must(t, err)
	if names := <-stillHeld; len(names) != 1 {
		t.Error("the claim was released before its holder was told")
	}
	must(t, s.Client(1).Claims().NewSession(claim.Holder{Lost: func(error) {}}).Acquire(t.Context(), held))
}

func TestReservationAppliesOnEveryShard(t *testing.T) {
	s, key := newShards(t, 2), claim.Key{Space: "test/", Name: "a"}
	reserve := func(shard int, user string) error {
		session := s.Shard(shard).Engine.Client(core.Principal{Name: user}).Claims().NewSession(claim.Holder{})
		defer session.Close()
		return session.Reserve(t.Context(), key)
	}
	must(t, reserve(1, "ann"))
	want(t, reserve(0, "eve"), core.ErrForbidden)
	want(t, reserve(1, "eve"), core.ErrForbidden)
	must(t, reserve(0, "ann"))
}

func TestRequestAndReplyAcrossShards(t *testing.T) {
	s := newShards(t, 3)
	requesters := map[string]func(shard int, queue string, kind wire.DestinationKind) (awaitReply func()){
		"openwire": func(shard int, queue string, kind wire.DestinationKind) func() {
			c := s.jms(shard, wire.ConnectionInfo{})
			m := c.Text(openwiretest.Queue(queue), "request")
			m.ReplyTo = c.temporary(kind, "1")
			c.consume(m.ReplyTo, "")
			must(t, c.Request(m))
			return func() { c.expect("reply") }
		},
		"stomp": func(shard int, queue string, kind wire.DestinationKind) func() {
			c, replyTo := s.stomp(shard, ""), map[wire.DestinationKind]string{wire.TempQueue: "/temp-queue/r", wire.TempTopic: "/temp-topic/r"}[kind]
			replies := s.subscribe(c, replyTo)
			must(t, c.Send("/queue/"+queue, "", []byte("request"), gostomp.SendOpt.NoContentLength, gostomp.SendOpt.Header("reply-to", replyTo)))
			return func() { nextSTOMP(t, replies, "reply") }
		},
	}
	responders := map[string]func(shard int, queue string) (respond func()){
		"openwire": func(shard int, queue string) func() {
			c := s.jms(shard, wire.ConnectionInfo{})
			c.consume(openwiretest.Queue(queue), "")
			return func() {
				to := c.expect("request").Message.ReplyTo
				if to.IsTemporary() && !c.announced[to] {
					t.Errorf("%s: the request arrived before the advisory", queue)
				}
				must(t, c.Send(to, "reply"))
			}
		},
		"stomp": func(shard int, queue string) func() {
			c := s.stomp(shard, "")
			requests := s.subscribe(c, "/queue/"+queue)
			return func() {
				to := s.receive(requests).Header.Get("reply-to")
				must(t, c.Send(to, "", []byte("reply"), gostomp.SendOpt.Receipt, gostomp.SendOpt.NoContentLength))
			}
		},
	}
	for _, pair := range [][2]int{{0, 1}, {1, 0}, {1, 1}, {1, 2}} {
		for requester, request := range requesters {
			for responder, listen := range responders {
				for _, kind := range []wire.DestinationKind{wire.TempQueue, wire.TempTopic} {
					queue := fmt.Sprintf("%s%d-%s%d-%d", requester, pair[0], responder, pair[1], kind)
					s.declare(queue, pair[1])
					respond := listen(pair[1], queue)
					awaitReply := request(pair[0], queue, kind)
					respond()
					awaitReply()
				}
			}
		}
	}
}

func TestAdvisoryPrecedesARequestThatTakesAFasterPath(t *testing.T) {
	for _, from := range []int{0, 1} {
		t.Run(fmt.Sprint(from), func(t *testing.T) {
			s := newShards(t, 3)
			s.declare("work", from)
			requester, responder := s.jms(from, wire.ConnectionInfo{}), s.jms(2, wire.ConnectionInfo{})
			responder.consume(openwiretest.Queue("work"), "")
			s.Network.Pause(0, 2)
			defer time.AfterFunc(100*time.Millisecond, func() { s.Network.Heal(0, 2) }).Stop()
			m := requester.Text(openwiretest.Queue("work"), "request")
			m.ReplyTo = requester.temporary(wire.TempQueue, "1")
			must(t, requester.Request(m))
			responder.expect("request")
			if !responder.announced[m.ReplyTo] {
				t.Error("the request arrived before the advisory")
			}
		})
	}
}

func TestShardCatchesUpWithTemporaryDestinations(t *testing.T) {
	s := newShards(t, 2)
	owner, watcher := s.jms(0, wire.ConnectionInfo{}), s.jms(1, wire.ConnectionInfo{})
	gone, kept := owner.temporary(wire.TempQueue, "1"), owner.temporary(wire.TempTopic, "2")
	s.Network.Cut(0, 1)
	must(t, owner.Request(&wire.DestinationInfo{Destination: gone, Operation: wire.DestinationRemove}))
	added := owner.temporary(wire.TempQueue, "3")
	s.Network.Heal(0, 1)
	watcher.awaitAdvisory(gone, false)
	if !watcher.announced[kept] || !watcher.announced[added] {
		t.Errorf("the watcher knows %v, want %v and %v", watcher.announced, kept, added)
	}
}

func TestLateReplyFromAnotherShardIsDroppedAndCounted(t *testing.T) {
	s := newShards(t, 2)
	token, jms, conn := destination.NewToken(), s.jms(1, wire.ConnectionInfo{}), s.stomp(1, "")
	must(t, jms.Send(openwiretest.Queue("temp/"+token), "late"))
	must(t, conn.Send("/reply-queue/"+token, "", nil, gostomp.SendOpt.Receipt))
	must(t, conn.Send("/remote-temp-queue/ID:gone:1", "", nil, gostomp.SendOpt.Receipt))
	tx := conn.Begin()
	must(t, tx.Send("/reply-queue/"+token, "", nil))
	must(t, tx.CommitWithReceipt())
	if n := s.Shard(0).Engine.Discarded(discard.NoQueue) + s.Shard(1).Engine.Discarded(discard.NoQueue); n != 4 {
		t.Errorf("counted %d discarded replies, want 4", n)
	}
	d := jms.temporary(wire.TempQueue, "1")
	for range 2 {
		must(t, jms.Request(&wire.DestinationInfo{Destination: d, Operation: wire.DestinationRemove}))
	}
	wantText(t, jms.Send(d, "late"), "InvalidDestinationException")
}

func TestTopicsOnAnotherShard(t *testing.T) {
	s := newShards(t, 2)
	text, receipt := gostomp.SendOpt.NoContentLength, gostomp.SendOpt.Receipt
	conn, c := s.stomp(1, ""), s.jms(1, wire.ConnectionInfo{})
	must(t, conn.Send("/topic/news.a", "", []byte("retained"), text, receipt, gostomp.SendOpt.Header("retain", "true")))
	_, err := c.Subscribe(wire.ConsumerInfo{Destination: openwiretest.Topic("news.*"), PrefetchSize: 10, NoLocal: true, Selector: "color IS NULL"})
	must(t, err)
	c.expect("retained")
	news := s.subscribe(conn, "/topic/news.>")
	nextSTOMP(t, news, "retained")
	must(t, c.Send(openwiretest.Topic("news.b"), "own"))
	must(t, conn.Send("/topic/news.b", "", []byte("red"), text, receipt, gostomp.SendOpt.Header("color", "red")))
	must(t, s.jms(0, wire.ConnectionInfo{}).Send(openwiretest.Topic("news.c"), "home"))
	poison := c.expect("home")
	for _, body := range []string{"own", "red", "home"} {
		nextSTOMP(t, news, body)
	}
	must(t, c.Request(openwiretest.NewAck(poison, wire.AckPoison)))
	c.consume(openwiretest.Queue("ActiveMQ.DLQ"), "")
	c.expect("home")

	c.consume(openwiretest.Queue("Consumer.A.VirtualTopic.x"), "")
	virtual := s.subscribe(conn, "/queue/Consumer.B.VirtualTopic.x")
	must(t, c.Send(openwiretest.Topic("VirtualTopic.x"), "virtual"))
	c.expect("virtual")
	nextSTOMP(t, virtual, "virtual")

	must(t, conn.Disconnect())
	must(t, c.Close())
	s.eventually("the subscriptions' queues are deleted", func() bool {
		names, err := s.Client(0).Queues(t.Context(), destination.TemporaryPrefix, "", 10)
		return err == nil && len(names) == 0
	})
}

func TestDurableSubscriptionMovesBetweenShards(t *testing.T) {
	s, news := newShards(t, 2), openwiretest.Topic("news")
	connected := func(via int) (all []bool) {
		must(t, s.nodes[via].openwire.Sessions(t.Context(), "", func(x plugins.Session) bool { all = append(all, x.Connected); return true }))
		return all
	}
	c := s.jms(1, wire.ConnectionInfo{ClientID: "id"})
	c.consume(news, "s")
	if a, b := connected(0), connected(1); !slices.Equal(a, []bool{true}) || !slices.Equal(a, b) {
		t.Errorf("the shards list the sessions as connected: %v and %v, want one connected session", a, b)
	}
	wantText(t, c.Request(&wire.RemoveSubscriptionInfo{SubscriptionName: "s"}), "active consumer")
	must(t, c.Close())
	s.eventually("the session is offline", func() bool { return slices.Equal(connected(0), []bool{false}) })
	must(t, s.jms(1, wire.ConnectionInfo{}).Send(news, "kept"))

	conn := s.stomp(1, "id")
	sub, err := conn.Subscribe("/topic/news", gostomp.AckClient, gostomp.SubscribeOpt.Header("activemq.subscriptionName", "s"))
	must(t, err)
	nextSTOMP(t, sub, "kept")
	must(t, conn.Disconnect())

	for _, pair := range [][2]int{{0, 1}, {1, 0}} {
		c = s.jms(pair[0], wire.ConnectionInfo{ClientID: "id"})
		// Without prefetch, the consumer does not read its queue and so cannot notice the deletion by itself.
		_, err := c.Subscribe(wire.ConsumerInfo{Destination: news, SubscriptionName: "s"})
		must(t, err)
		must(t, s.nodes[pair[1]].openwire.DeleteSession(t.Context(), "dsub/id/s"))
		if c.awaitClose() == nil || len(connected(0)) != 0 {
			t.Error("deleting the session must remove it, and disconnect its subscriber with an error")
		}
	}
}

func TestAdvisoriesCoverAllShardsOnce(t *testing.T) {
	s := newShards(t, 2)
	s.runAdvisories()
	conn := s.stomp(1, "")
	queues, consumers := s.subscribe(conn, "/topic/ActiveMQ.Advisory.Queue"), s.subscribe(conn, "/topic/ActiveMQ.Advisory.Consumer.Queue.*")
	for shard, name := range []string{"a", "b", "c"} {
		s.declare(name, 0, 1)
		s.jms(shard%2, wire.ConnectionInfo{}).consume(openwiretest.Queue(name), "")
		if got := s.receive(consumers).Destination; got != "/topic/ActiveMQ.Advisory.Consumer.Queue."+name {
			t.Fatalf("got an advisory on %s, want one about the consumer of %s", got, name)
		}
		if body := s.receive(queues).Body; !bytes.Contains(body, []byte("queue://"+name)) {
			t.Fatalf("got the advisory %s, want one about the creation of %s", body, name)
		}
	}
}

func TestClientsWorkOnTheirShardWhileHomeIsDown(t *testing.T) {
	s, work := newShards(t, 2), openwiretest.Queue("work")
	s.declare("work", 0, 1)
	s.declare("local", 1)
	plain, generated, named := s.stomp(1, ""), s.jms(1, wire.ConnectionInfo{}), s.jms(1, wire.ConnectionInfo{ClientID: "id"})
	requester := s.jms(1, wire.ConnectionInfo{})
	replies := requester.temporary(wire.TempTopic, "1")
	generated.consume(work, "")
	s.stopHome()
	wantText(t, named.awaitClose(), homeDown)
	wantText(t, requester.awaitClose(), homeDown)

	newPlain, newGenerated := s.stomp(1, ""), s.jms(1, wire.ConnectionInfo{ConnectionID: "ID:a"})
	for _, conn := range []*gostomp.Conn{plain, newPlain} {
		must(t, conn.Send("/queue/work", "", []byte("stomp"), gostomp.SendOpt.Receipt, gostomp.SendOpt.NoContentLength))
		must(t, generated.Ack(generated.expect("stomp")))
	}
	local := s.subscribe(newPlain, "/queue/local")
	for _, c := range []*jms{generated, newGenerated} {
		must(t, c.Send(openwiretest.Queue("local"), "openwire"))
		nextSTOMP(t, local, "openwire")
	}

	_, err := s.trySTOMP(1, "id")
	wantText(t, err, "Shard unavailable")
	_, err = s.tryJMS(1, wire.ConnectionInfo{ClientID: "id"})
	wantText(t, err, homeDown)
	_, err = newGenerated.Subscribe(wire.ConsumerInfo{Destination: openwiretest.Topic("news")})
	wantText(t, err, homeDown)
	wantText(t, newGenerated.Request(&wire.DestinationInfo{Destination: wire.Destination{Kind: wire.TempQueue, Name: "ID:a:1"}}), homeDown)
	for _, to := range []wire.Destination{openwiretest.Topic("news"), replies, {Kind: wire.TempQueue, Name: "ID:unknown:1"}} {
		wantText(t, newGenerated.Send(to, ""), homeDown)
	}

	s.startHome()
	s.AwaitLink(1, 0, true)
	generated.awaitAdvisory(replies, false)
	generated.awaitAdvisory(newGenerated.temporary(wire.TempQueue, "1"), true)
}

func TestQueueOnUnreachableShardIsNotDestroyed(t *testing.T) {
	s := newShards(t, 2)
	s.Fill("q", []int{1}, "a")
	s.Stop(1)
	s.AwaitLink(0, 1, false)
	if err := s.Client(0).DeleteIf(t.Context(), "q", core.IfUnused); err == nil || errors.Is(err, core.ErrInUse) {
		t.Error("DeleteIf decided without asking the queue's shard")
	}
	s.Start(1)
	s.AwaitLink(0, 1, true)
	if st, err := s.Client(0).Stats(t.Context(), "q"); err != nil || st.Messages != 1 {
		t.Errorf("the queue has %d messages (error %v), want 1", st.Messages, err)
	}
}
