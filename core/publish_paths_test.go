package core_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// pathSend is a batch of messages for a queue, or else for the topic.
type pathSend struct {
	Queue string
	core.TopicPublish
}

// A publishPath is one way to send a batch and wait for its results.
type publishPath func(*core.Client, pathSend) ([]core.Published, []core.TopicResult, error)

func syncPath(c *core.Client, s pathSend) (sent []core.Published, copied []core.TopicResult, err error) {
	if s.Queue != "" {
		sent, err = c.Publish(context.Background(), s.Queue, s.Messages, nil)
	} else {
		copied, err = c.PublishTopic(context.Background(), s.TopicPublish, nil)
	}
	return sent, copied, err
}

func asyncPath(c *core.Client, s pathSend) (sent []core.Published, copied []core.TopicResult, err error) {
	if s.Queue != "" {
		sent, err = core.Await(context.Background(), func(done func([]core.Published, error)) error {
			return c.PublishAsync(s.Queue, s.Messages, done)
		})
	} else {
		copied, err = core.Await(context.Background(), func(done func([]core.TopicResult, error)) error {
			return c.PublishTopicAsync(s.TopicPublish, done)
		})
	}
	return sent, copied, err
}

func transactedPath(c *core.Client, s pathSend) (sent []core.Published, _ []core.TopicResult, err error) {
	tx := c.Begin()
	if s.Queue != "" {
		for _, m := range s.Messages {
			err = errors.Join(err, tx.Publish(s.Queue, m))
		}
	} else {
		err = tx.PublishTopic(s.TopicPublish)
	}
	if err == nil {
		sent, err = tx.Commit(context.Background())
	}
	return sent, tx.Topics(), err
}

type pathQueue struct {
	name   string
	config settings.QueueConfig
	filter string // of its binding, if it has one
}

func pathQueues() []pathQueue {
	type config = settings.QueueConfig
	type rules = settings.Forwarding
	return []pathQueue{
		{"plain", config{}, "t/#"},
		{"priority", config{Kind: settings.KindPriority}, "t/#"},
		{"fifo", config{Kind: settings.KindFIFO}, "t/#"},
		{"narrow", config{MaxMessageBytes: 1000}, "t/#"},
		{"short", config{MaxMessages: 4}, "t/short"},
		{"copies", config{Kind: settings.KindFIFO, Forwarding: rules{CopyTo: []string{"plain", "short"}}}, ""},
		{"forwards", config{Forwarding: rules{ForwardTo: "fifo", CopyTo: []string{"narrow"}}}, ""},
		{"dangling", config{Forwarding: rules{ForwardTo: "missing"}}, ""},
		{"publishes", config{Forwarding: rules{PublishTopic: "t/a"}}, ""},
	}
}

func randomSends(rng *rand.Rand, n int) []pathSend {
	oneOf := func(choices ...string) string { return choices[rng.IntN(len(choices))] }
	names := []string{"missing"}
	for _, q := range pathQueues() {
		names = append(names, q.name)
	}
	sends := make([]pathSend, n)
	for i := range sends {
		s := &sends[i]
		if rng.IntN(3) > 0 {
			s.Queue = oneOf(names...)
		} else {
			s.Topic = oneOf("t/a", "t/short", "unbound", "invalid/#")
			s.Retain = rng.IntN(2) == 0
			s.SkipFull = rng.IntN(2) == 0
		}
		for j := range 1 + rng.IntN(3) {
			s.Messages = append(s.Messages, core.Message{
				ID:      core.MessageID{1, byte(i), byte(j)},
				Body:    bytes.Repeat([]byte{byte(i)}, 600*rng.IntN(3)),
				Group:   oneOf("", "a", "a", "b", "b"),
				DedupID: fmt.Sprint(rng.IntN(n / 2)),
			})
		}
	}
	return sends
}

// runSends describes the results of the sends on a new engine, and all that the engine then holds.
func runSends(t *testing.T, path publishPath, sends []pathSend, broadcast bool) (log []string) {
	logf := func(format string, args ...any) { log = append(log, fmt.Sprintf(format, args...)) }
	n := &node{t: t, fs: vfs.NewMem()}
	n.open()
	defer n.close()
	if broadcast {
		core.AlwaysBroadcast(n.engine)
	}
	for _, q := range pathQueues() {
		_, _, err := n.client.Declare(t.Context(), q.name, q.config)
		must(t, err)
		if q.filter != "" {
			must(t, n.client.Bind(t.Context(), core.Binding{Filter: q.filter, Queue: q.name}))
		}
	}
	for i, s := range sends {
		sent, copied, err := path(n.client, s)
		synctest.Wait()
		if err != nil {
			for errors.Unwrap(err) != nil { // the paths add different context
				err = errors.Unwrap(err)
			}
			logf("send %d: %v", i, err)
			continue
		}
		logf("send %d: copies %+v", i, copied)
		for _, p := range sent {
			logf("send %d: ID %v, numbered %t, duplicate %t", i, p.ID, p.Seq != 0, p.Duplicate)
		}
	}
	for _, q := range pathQueues() {
		all, _, err := n.client.Peek(t.Context(), q.name, core.PeekPos{}, 1000)
		must(t, err)
		for _, m := range all {
			logf("%s: ID %v, group %q, body %x", q.name, m.ID, m.Group, crc32.ChecksumIEEE(m.Body))
		}
	}
	must(t, n.client.Retained().Visit(t.Context(), "#", "", func(topic string, m *core.Stored) bool {
		logf("%s retains %v", topic, m.ID)
		return true
	}))
	return append(log, "end")
}

func TestPublishPathsAreEquivalent(t *testing.T) {
	for run := range 6 {
		seed := rand.Uint64()
		broadcast := run%2 == 1
		synctest.Test(t, func(t *testing.T) {
			t.Logf("seed %d, broadcast %t", seed, broadcast)
			sends := randomSends(rand.New(rand.NewPCG(seed, 0)), 60)
			want := runSends(t, syncPath, sends, broadcast)
			for name, path := range map[string]publishPath{"asynchronous": asyncPath, "transacted": transactedPath} {
				for i, got := range runSends(t, path, sends, broadcast) {
					if got != want[i] {
						t.Fatalf("%s: %s\nsynchronous: %s", name, got, want[i])
					}
				}
			}
		})
	}
}

func TestForwardedSendSkipsDestinationThatIsDeletedMeanwhile(t *testing.T) {
	for _, path := range []publishPath{syncPath, asyncPath, transactedPath} {
		synctest.Test(t, func(t *testing.T) {
			n := &node{t: t, fs: vfs.NewMem()}
			n.open()
			defer n.close()
			for name, rules := range map[string]settings.Forwarding{"from": {ForwardTo: "to"}, "to": {}} {
				_, _, err := n.client.Declare(t.Context(), name, settings.QueueConfig{Forwarding: rules})
				must(t, err)
			}
			resume := core.HoldAdmission(n.engine)
			result := make(chan error)
			go func() {
				_, _, err := path(n.client, pathSend{"from", core.TopicPublish{Messages: []core.Message{{}}}})
				result <- err
			}()
			synctest.Wait()
			must(t, n.client.Delete(t.Context(), "to"))
			resume()
			must(t, <-result)
			if st, err := n.client.Stats(t.Context(), "from"); err != nil || st.Messages != 1 {
				t.Errorf("the addressed queue has %d messages (error %v), want 1", st.Messages, err)
			}
		})
	}
}
