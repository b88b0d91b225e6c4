package bridge_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	goamqp "github.com/Azure/go-amqp"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/claim"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/bridge"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/internal/testing/tier"
)

// crossing is a way for a request to get from one site to another.
type crossing struct {
	link    string // "in", "out" or "topic"
	kind    string // of the temporary destination
	secured bool
}

func crossings(kinds []string, secured ...bool) (all []crossing) {
	for _, link := range []string{"in", "out", "topic"} {
		for _, kind := range kinds {
			for _, s := range secured {
				all = append(all, crossing{link, kind, s})
			}
		}
	}
	return all
}

// exchange has a requester at the site "home", and a responder at the site "away". Only one of the sites has a link.
type exchange struct {
	home, away           *member
	linked               *member
	join                 func()
	requester, responder *application
	address              string // of requests
	requests             *goamqp.Receiver
}

func newExchange(t *testing.T, c crossing) *exchange {
	x := &exchange{home: newMember(t, "home", c.secured), away: newMember(t, "away", c.secured), address: "requests"}
	x.linked = x.home
	switch c.link {
	case "in":
		x.linked, x.join = x.away, func() { x.away.join(meshLinks()[:1], x.home) }
	case "out":
		x.join = func() { x.home.join([]bridge.Link{{Direction: "out", Queue: "requests"}}, x.away) }
	default:
		x.address, x.join = "topic://requests", func() { x.home.join(meshLinks()[1:], x.away) }
	}
	x.join()
	x.requester, x.responder = x.home.login("requester"), x.away.login("responder")
	x.requests = x.responder.receiver(x.address, nil)
	return x
}

// ask sends a request, and checks that it reaches the responder with its reply address.
func (x *exchange) ask(replyTo string) {
	x.home.t.Helper()
	x.requester.send(x.address, "request", replyTo)
	if got := x.responder.expect(x.requests, "request"); got != replyTo {
		x.home.t.Fatalf("the reply address is %q, want %q", got, replyTo)
	}
}

func hasCondition(err error, condition goamqp.ErrCond) bool {
	e, ok := errors.AsType[*goamqp.Error](err)
	return ok && e.Condition == condition
}

func TestReplyReachesATemporaryDestinationUntilItIsGone(t *testing.T) {
	tier.Integration(t)
	each(t, crossings([]string{"queue", "topic"}, false, true), func(t *testing.T, c crossing) {
		x := newExchange(t, c)
		mine, other := x.requester.temporary(c.kind), x.requester.temporary(c.kind)
		x.ask(mine.Address())
		x.ask(other.Address())
		if c.secured {
			eve := x.away.login("eve")
			if err := eve.trySend(mine.Address(), "forged", ""); !hasCondition(err, goamqp.ErrCondUnauthorizedAccess) {
				t.Errorf("a reply without permission: %v", err)
			}
		}
		if _, err := x.responder.session.NewReceiver(x.responder.ctx(), mine.Address(), nil); !hasCondition(err, goamqp.ErrCondUnauthorizedAccess) {
			t.Errorf("consuming from the stand-in: %v", err)
		}
		x.responder.send(mine.Address(), "1", "")
		x.responder.send(other.Address(), "other", "")
		x.responder.send(mine.Address(), "2", "")
		x.requester.expect(mine, "1")
		x.requester.expect(mine, "2")
		x.requester.expect(other, "other")

		check(t, mine.Close(t.Context()))
		x.away.await("the stand-in to end", func() bool {
			return hasCondition(x.responder.trySend(mine.Address(), "late", ""), goamqp.ErrCondNotFound)
		})
		x.ask(mine.Address()) // a request still crosses
		x.responder.send(other.Address(), "last", "")
		x.requester.expect(other, "last")
	})
}

func TestReplyCanAskForAReply(t *testing.T) {
	each(t, crossings([]string{"queue"}, true), func(t *testing.T, c crossing) {
		x := newExchange(t, c)
		x.requester = x.home.login("responder")
		first, second := x.requester.temporary("queue"), x.responder.temporary("queue")
		x.ask(first.Address())
		x.responder.send(first.Address(), "question", second.Address())
		x.requester.send(x.requester.expect(first, "question"), "answer", "")
		x.responder.expect(second, "answer")
	})
}

func TestReplyReachesATemporaryQueueWithASecretName(t *testing.T) {
	each(t, crossings([]string{"queue"}, true), func(t *testing.T, c crossing) {
		x := newExchange(t, c)
		// The STOMP frontend makes such a queue for /temp-queue/NAME.
		token := destination.NewToken()
		address, queue := destination.Name{Kind: destination.Queue, Text: destination.TemporaryPrefix + token}, destination.TokenQueue(token)
		frontend := x.home.engine.Client(core.Principal{Name: "ann", OwnedPrefixes: []string{destination.TemporaryPrefix}})
		_, err := frontend.DeclareMemory(queue, settings.QueueConfig{Kind: settings.KindMemory}, frontend.NewOwner(), nil)
		check(t, err)
		if found, err := destination.FindTemporary(t.Context(), frontend, address); found.Owner != "ann" {
			t.Errorf("got the owner %q and error %v, so the route would not count toward ann's share", found.Owner, err)
		}
		x.ask(address.Text)
		x.responder.send(address.Text, "reply", "")
		x.home.expect(queue, "reply")
	})
}

func TestUserWhoTakesTheReplyAddressAtAnotherSiteGetsNoReply(t *testing.T) {
	each(t, crossings([]string{"queue"}, true), func(t *testing.T, c crossing) {
		x := newExchange(t, c)
		address := x.requester.temporary("queue").Address()
		// An OpenWire client does this when it creates a temporary queue under a connection ID that it has chosen.
		id := claim.Key{Space: "destination/c/", Name: address[len("temp-queue://"):strings.LastIndexByte(address, ':')]}
		eve := x.away.engine.Client(core.Principal{Name: "eve"}).Claims().NewSession(claim.Holder{})
		defer eve.Close()
		check(t, eve.Reserve(t.Context(), id))
		x.requester.send(x.address, "secret request", address)
		letter := x.linked.expect(dlq, "secret request")[0]
		if cause := string(letter.FailureCause()); !strings.Contains(cause, "different users") {
			t.Errorf("cause = %q", cause)
		}
		x.ask("") // the responder's first request
	})
}

func TestOnlyABridgeCanAskForAStandIn(t *testing.T) {
	t.Parallel()
	m := newMember(t, "a", true)
	for user, allowed := range map[string]bool{"responder": false, "ann": true} {
		a := m.login(user)
		_, err := a.session.NewReceiver(a.ctx(), "temp-queue://ID:x:1", &goamqp.ReceiverOptions{Properties: map[string]any{"leasemq:owner": "requester"}})
		if allowed && err != nil || !allowed && !hasCondition(err, goamqp.ErrCondUnauthorizedAccess) {
			t.Errorf("user %s: %v", user, err)
		}
	}
}

func TestReplyFollowsARequestThatHasMovedBetweenSites(t *testing.T) {
	each(t, []int{0, 2}, func(t *testing.T, responderAt int) {
		sites := newMesh(t, 3, true)
		requester := sites[0].login("requester")
		replies := requester.temporary("queue")
		requester.send("requests", "request", replies.Address())
		// A consumer at the second site draws the request there, and leaves.
		sites[1].declare("requests")
		sites[1].await("the request", func() bool {
			got, err := sites[1].client.Receive(t.Context(), "requests", core.ReceiveOptions{Visibility: core.Immediately}, nil)
			check(t, err)
			return len(got) > 0
		})
		responder := sites[responderAt].login("responder")
		responder.send(responder.expect(responder.receiver("requests", nil), "request"), "reply", "")
		requester.expect(replies, "reply")
	})
}

func TestRepliesCrossAgainAfterAnOutage(t *testing.T) {
	each(t, crossings([]string{"queue"}, false), func(t *testing.T, c crossing) {
		x := newExchange(t, c)
		far := x.away
		if c.link == "in" {
			far = x.home
		}
		p := &pair{route: route{protocol: "amqp"}, local: x.linked.site, address: far.address}
		network := p.interpose()
		x.linked.stop()
		far.address = strings.TrimPrefix(p.settings.URLs[0], "amqp://")
		x.join()
		replies := x.requester.temporary("queue")
		x.ask(replies.Address())
		network.cut()
		x.linked.awaitState(bridge.StateDisconnected, "")
		if c.link == "in" { // the stand-in outlasts the connection
			x.responder.send(replies.Address(), "during", "")
		}
		network.down.Store(false)
		if c.link == "in" {
			x.requester.expect(replies, "during")
		}
		x.requester.send(x.address, "next", replies.Address())
		for got := ""; got != "next"; { // the cut may repeat the first request
			m, err := x.requests.Receive(x.responder.ctx(), nil)
			check(t, err)
			check(t, x.requests.AcceptMessage(x.responder.ctx(), m))
			got = fmt.Sprint(m.Value)
		}
		x.responder.send(replies.Address(), "after", "")
		x.requester.expect(replies, "after")
	})
}

func TestUserWithTooManyReplyAddressesLosesOnlyTheirOwn(t *testing.T) {
	t.Parallel()
	x := newExchange(t, crossing{link: "in", secured: true})
	replies := x.requester.temporary("queue")
	x.ask(replies.Address())
	eve := x.home.engine.Client(core.Principal{Name: "eve"}).Claims().NewSession(claim.Holder{})
	defer eve.Close()
	const n = 1000
	var requests []core.Message
	for i := range n {
		name := fmt.Sprint("ID:eve:", i)
		key := claim.Key{Space: "destination/temp-topic", Name: name}
		check(t, eve.Acquire(t.Context(), claim.Claim{Key: key, Value: destination.TemporaryTopicPrefix + destination.NewToken(), Announced: true}))
		replyTo := core.Attribute{Name: message.HeaderReplyTo, Value: []byte("/remote-temp-topic/" + name)}
		requests = append(requests, core.Message{Body: []byte("flood"), Origin: core.OriginSTOMP, Attributes: []core.Attribute{replyTo}})
	}
	for batch := range slices.Chunk(requests, 100) {
		x.home.send("requests", batch...)
	}
	for range n {
		x.responder.expect(x.requests, "flood")
	}
	x.away.await("a limited number of stand-ins", func() bool {
		names, err := x.away.client.Claims().List(t.Context(), "destination/temp-topic")
		return err == nil && len(names) == 899
	})
	x.responder.send(replies.Address(), "reply", "")
	x.requester.expect(replies, "reply")
}

func TestReplyThatTheRequesterCannotTakeCountsAsOneGap(t *testing.T) {
	t.Parallel()
	x := newExchange(t, crossing{link: "topic", kind: "queue"})
	mine := x.requester.temporary("queue")
	x.ask(mine.Address())
	x.responder.send(mine.Address(), "not for home", "")
	x.responder.send(mine.Address(), "next", "")
	x.requester.expect(mine, "next")
	if s := x.home.links()[0]; s.Gaps != 1 || !strings.Contains(s.LastGap, "a reply") {
		t.Errorf("status = %+v", s)
	}
}
