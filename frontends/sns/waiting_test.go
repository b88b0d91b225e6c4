package sns

import (
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/leasemq/broker/core/change"
)

// heldCommitter delays commits while a test holds them.
type heldCommitter struct {
	change.Committer
	held atomic.Pointer[chan struct{}]
}

func (h *heldCommitter) Submit(c *change.Change, done func(change.Pos, error)) {
	if released := h.held.Load(); released != nil {
		<-*released
	}
	h.Committer.Submit(c, done)
}

func (h *heldCommitter) hold() (release func()) {
	released := make(chan struct{})
	h.held.Store(&released)
	return func() { close(released) }
}

// A crash before the commit would restore a subscription that has missed an acknowledged message.
func TestChangedSubscriptionDelaysOnlyItsTopic(t *testing.T) {
	for action, parameters := range map[string][]string{
		"Unsubscribe":               nil,
		"SetSubscriptionAttributes": {"AttributeName=FilterPolicy", `AttributeValue={"color":["red"]}`},
	} {
		t.Run(action, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := (&broker{endpoints: new(endpoint)}).start(t)
				topic, other := b.topic("t"), b.topic("other")
				sub := b.subscribe(topic, "q", raw)
				release := b.commits.hold()
				go b.call(action, append(parameters, sub)...)
				synctest.Wait()

				var acknowledged atomic.Bool
				go func() {
					b.call("Publish", topic, "Message=missed")
					acknowledged.Store(true)
				}()
				b.call("Publish", other, "Message=m")
				synctest.Wait()
				early := acknowledged.Load()
				release()
				b.eventually("the acknowledgement", acknowledged.Load)
				synctest.Wait()
				b.equal("acknowledged before the commit", early, false)
			})
		})
	}
}

func TestChangedSubscriptionAppliesOnlyOnceItsChangeIsInABatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := (&broker{endpoints: new(endpoint)}).start(t)
		topic, busy := b.topic("t"), b.topic("busy")
		sub := b.subscribe(topic, "q", raw)
		b.subscribe(busy, "large", raw)
		release := b.commits.hold()
		for range 50 { // enough to fill the open batch
			go b.call("Publish", busy, "Message="+strings.Repeat("x", 100<<10))
			synctest.Wait()
		}
		go b.call("SetSubscriptionAttributes", sub, "AttributeName=FilterPolicy", `AttributeValue={"color":["red"]}`)
		synctest.Wait()

		var acknowledged atomic.Bool
		go func() {
			b.call("Publish", topic, "Message=missed")
			acknowledged.Store(true)
		}()
		synctest.Wait()
		early := acknowledged.Load()
		release()
		b.eventually("the acknowledgement", acknowledged.Load)
		synctest.Wait()
		b.equal("acknowledged before the commit", early, false)
	})
}
