package stomp

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/datadriven"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/usertest"
)

// withUsers runs the test against a server that authenticates users and limits their subscriptions. A limit of 0 means
// no limit.
func withUsers(t *testing.T, subscriptions int64, test func(w *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		w := &fixture{t: t, clients: map[string]*client{}, options: []datadriven.CmdArg{{Key: "users"}}}
		policy := &quota.Policy{Default: quota.Limits{quota.Subscriptions: subscriptions}}
		w.engine = newEngine(t, func(o *core.Options) {
			usertest.Of(o).Access, usertest.Of(o).Limits = w.access.Load, func() *quota.Policy { return policy }
		})
		w.client = w.engine.Client(core.Principal{Broker: true})
		defer w.stop()
		test(w)
	})
}

// exchange sends a frame, given as "COMMAND header:value ...", and checks that the output contains want. It first
// connects the user if necessary.
func (w *fixture) exchange(user, input, want string) (output string) {
	w.t.Helper()
	if w.clients[user] == nil {
		w.run(w.t, &datadriven.TestData{Cmd: user, Input: "CONNECT\naccept-version:1.2\nclient-id:c\nlogin:" + user + "\npasscode:of-" + user})
	}
	output = w.run(w.t, &datadriven.TestData{Cmd: user, Input: strings.ReplaceAll(input+" receipt:r", " ", "\n")})
	if !strings.Contains(output, want) {
		w.t.Errorf("%.100s: got %q, want %q", input, output, want)
	}
	return output
}

func (w *fixture) wantQueue(name string, want error) {
	w.t.Helper()
	if _, err := w.client.Queue(w.t.Context(), name); !errors.Is(err, want) {
		w.t.Errorf("looking up %s returned %v, want %v", name, err, want)
	}
}

func TestEverySubscriptionCountsOnceTowardTheQuota(t *testing.T) {
	for _, headers := range []string{
		"/queue/q", "/queue/q browser:true", "/temp-queue/t", "/temp-topic/t", "/topic/t", "/topic/t x-queue-name:n",
		"/topic/t durable-subscription-name:s",
	} {
		withUsers(t, 2, func(w *fixture) {
			subscribe := func(id, want string) string { return w.exchange("u", "SUBSCRIBE id:"+id+" destination:"+headers, want) }
			for range 2 { // the second round shows that the end of a connection frees the quota
				w.exchange("u", "SEND destination:/topic/x reply-to:/temp-queue/t", "RECEIPT") // subscribes for free
				subscribe("1", "RECEIPT")
				subscribe("2", "RECEIPT")
				w.exchange("u", "UNSUBSCRIBE id:2", "RECEIPT")
				subscribe("3", "RECEIPT")
				if got := subscribe("4", "Quota exceeded"); strings.Contains(got, "(/") {
					w.t.Errorf("%s: %q blames the destination", headers, got)
				}
			}
		})
	}
}

func TestRefusedSubscriptionNamesTheReason(t *testing.T) {
	withUsers(t, 0, func(w *fixture) {
		for headers, want := range map[string]string{
			"/topic/t durable-subscription-name:" + strings.Repeat("s", 256): "queue name exceeds 256 bytes",
			"/topic/" + strings.Repeat("t", 250) + " durable:true":           "queue name exceeds 256 bytes",
			"/topic/t durable-subscription-name:\xff":                        "the subscription name must be text",
			"/topic/t durable-subscription-name:s exclusive:true":            "cannot be combined",
			"/topic/t x-queue-name:" + strings.Repeat("n", 257):              "must be a valid queue name",
			"/topic/a.#.b selector:a='" + strings.Repeat("x", 8180) + "'":    "too large together",
			"/dsub/c/missing": "the queue does not exist (/dsub/c/missing)",
		} {
			w.exchange("u", "SUBSCRIBE id:1 destination:"+headers, want)
		}
	})
}

// A comparison of queue arguments would tell the client that the queue exists, and what its limits are.
func TestAuthorizationPrecedesQueueArguments(t *testing.T) {
	withUsers(t, 0, func(w *fixture) {
		w.run(w.t, &datadriven.TestData{Cmd: "acl", Input: "user ann\ntopic read t"})
		w.exchange("ann", "SUBSCRIBE id:1 destination:/topic/t durable-subscription-name:s", "RECEIPT")
		w.exchange("eve", "SUBSCRIBE id:1 destination:/dsub/c/s x-max-length:5", "Access refused")
	})
}

func TestDeadLetterTemplateCannotCreateAReservedQueue(t *testing.T) {
	withUsers(t, 0, func(w *fixture) {
		w.exchange("u", "SUBSCRIBE id:1 destination:/queue/dsub x-dead-letter-exchange: x-dead-letter-routing-key:{queue}/c/s", "ERROR")
		w.wantQueue("dsub/c/s", core.ErrNoQueue)
	})
}

func TestExclusiveConsumerOfATemporaryQueueGetsEveryMessage(t *testing.T) {
	withUsers(t, 0, func(w *fixture) {
		w.exchange("u", "SUBSCRIBE id:other destination:/temp-queue/t", "RECEIPT")
		w.exchange("u", "SUBSCRIBE id:exclusive destination:/temp-queue/t activemq.exclusive:true", "RECEIPT")
		for range 4 {
			w.exchange("u", "SEND destination:/temp-queue/t", "MESSAGE subscription:exclusive")
		}
	})
}

func TestShutdownDeletesOnlyPrivateAutoDeleteQueues(t *testing.T) {
	withUsers(t, 0, func(w *fixture) {
		w.exchange("u", "SUBSCRIBE id:1 destination:/queue/private exclusive:true", "RECEIPT")
		w.exchange("u", "SUBSCRIBE id:2 destination:/queue/shared auto-delete:true", "RECEIPT")
		w.stop()
		w.wantQueue("private", core.ErrNoQueue)
		w.wantQueue("shared", nil)
	})
}

// An UNSUBSCRIBE can arrive before the write of the last MESSAGE has returned.
func TestUnsubscribeDoesNotCountDeliveredMessagesAsDiscarded(t *testing.T) {
	for _, to := range []string{"/queue/q", "/topic/t"} {
		withUsers(t, 0, func(w *fixture) {
			w.start()
			c := &client{conn: w.ln.Dial(w.t)}
			w.clients["u"] = c
			w.send("u", "CONNECT\naccept-version:1.2\nlogin:u\npasscode:of-u")
			if _, err := c.conn.Read(make([]byte, 1024)); err != nil {
				w.t.Fatal(err)
			}
			for _, frame := range []string{"SUBSCRIBE\nid:1\nauto-delete:true\ndestination:" + to, "SEND\ndestination:" + to, "UNSUBSCRIBE\nid:1"} {
				w.send("u", frame)
				synctest.Wait()
			}
			go c.read()
			w.exchange("u", "DISCONNECT", "MESSAGE")
			w.wantQueue("q", core.ErrNoQueue)
			if n := w.engine.Discarded(discard.QueueDeleted) + w.engine.Discarded(discard.SubscriptionEnded); n != 0 {
				w.t.Errorf("%s: %d delivered messages were counted as discarded", to, n)
			}
		})
	}
}
