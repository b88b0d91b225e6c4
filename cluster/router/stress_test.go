package router_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

const stressShards = 3

// stress runs producers and consumers while links fail and shards restart.
type stress struct {
	*fixture
	engines [stressShards]atomic.Pointer[core.Engine] // a client may still use an engine that has stopped

	mu       sync.Mutex
	messages map[string]*fate   // by body
	orders   map[string][]*fate // the messages of each FIFO group, in the order of their first deliveries
}

// fate is what the clients know about one message.
type fate struct {
	group          string // set for a FIFO queue
	number         int
	acked, refused bool // the result of the send
	copy           core.MessageKey
	received       bool
	deletedAt      time.Time // when its deletion was confirmed
}

// TestRandomFaultsLoseAndRepeatNothing checks that every acknowledged message is delivered, that no send is stored twice or
// despite a refusal, that no deleted message returns, and that FIFO groups stay in order.
func TestRandomFaultsLoseAndRepeatNothing(t *testing.T) {
	seed, duration := rand.Uint64(), 2*time.Second
	if os.Getenv("LEASEMQ_SOAK") != "" {
		duration = time.Minute
	}
	t.Logf("seed %d", seed)
	s := &stress{fixture: newFixture(t, stressShards), messages: map[string]*fate{}, orders: map[string][]*fate{}}
	for shard := range stressShards {
		s.engines[shard].Store(s.Shard(shard).Engine)
	}
	producing, stopProducers := context.WithCancel(t.Context())
	consuming, stopConsumers := context.WithCancel(t.Context())
	var producers, consumers sync.WaitGroup
	defer consumers.Wait()
	defer producers.Wait()
	defer stopConsumers()
	defer stopProducers()
	streams := uint64(0)
	random := func() *rand.Rand {
		streams++
		return rand.New(rand.NewPCG(seed, streams))
	}
	queues := []string{"all", "pair", "single", "fifo"}
	for i, cfg := range []settings.QueueConfig{standard(), standard(1, 2), standard(2), fifo()} {
		cfg.VisibilityTimeout = time.Second
		s.declare(queues[i], cfg)
	}
	for _, queue := range queues {
		for i := range 3 {
			a, b := random(), random()
			producers.Go(func() { s.produce(producing, a, queue, fmt.Sprint(queue, i)) })
			consumers.Go(func() {
				for consuming.Err() == nil {
					s.consumeAwhile(consuming, b, queue, i > 0)
				}
			})
		}
	}
	for faults, began := random(), time.Now(); time.Since(began) < duration; {
		s.injectFault(faults)
	}
	stopProducers()
	producers.Wait()
	s.eventually("the queues are empty", func() bool {
		var stored int64
		for shard := range stressShards {
			for _, queue := range queues {
				stored += s.local(shard, queue).Messages
			}
		}
		return stored == 0
	})
	stopConsumers()
	consumers.Wait()
	s.checkFates()
	s.eventually("no watch or subscriber is left", func() bool {
		left := 0
		for shard := range stressShards {
			for _, queue := range queues {
				left += s.local(shard, queue).Waiters + s.Shard(shard).Engine.Subscribers(queue).All
			}
		}
		return left == 0
	})
}

func (s *stress) injectFault(random *rand.Rand) {
	from := random.IntN(stressShards)
	to := (from + 1 + random.IntN(stressShards-1)) % stressShards
	length := time.Duration(random.IntN(100)) * time.Millisecond
	switch random.IntN(8) {
	case 0:
		s.Network.Cut(from, to)
	case 1, 2:
		s.Network.Pause(from, to)
		length *= 6 // often long enough to stall the link
	case 3, 4:
		s.Network.DropFrames(from, to, 1, random.IntN(2) == 0)
	case 5:
		s.Stop(to)
		s.Start(to)
	case 6:
		s.Handover(to)
	}
	s.engines[to].Store(s.Shard(to).Engine)
	time.Sleep(length)
	s.Network.Heal(from, to)
}

// dial returns a client of a random shard, and a context that ends when the client is interrupted.
func (s *stress) dial(ctx context.Context, random *rand.Rand) (*core.Client, context.Context, context.CancelFunc) {
	c := s.engines[random.IntN(stressShards)].Load().Client(core.Principal{Broker: true})
	ctx, cancel := context.WithCancel(ctx)
	c.Connection().OnInterrupt(func(error) { cancel() })
	return c, ctx, cancel
}

// produce sends bursts of pipelined messages, each burst over a new connection. It never repeats a send.
func (s *stress) produce(ctx context.Context, random *rand.Rand, queue, name string) {
	for number := 0; ctx.Err() == nil; time.Sleep(2 * time.Millisecond) {
		c, _, hangUp := s.dial(ctx, random)
		c.Chain = new(core.PublishChain)
		var pending sync.WaitGroup
		for range 1 + random.IntN(4) {
			number++
			body, m := fmt.Sprint(name, "/", number), &fate{number: number}
			if queue == "fifo" {
				m.group = name
			}
			s.mu.Lock()
			s.messages[body] = m
			s.mu.Unlock()
			pending.Add(1)
			done := func(_ []core.Published, err error) {
				defer pending.Done()
				s.mu.Lock()
				defer s.mu.Unlock()
				m.acked, m.refused = err == nil, errors.Is(err, core.ErrShardUnavailable) || errors.Is(err, core.ErrRejected)
			}
			if err := c.PublishAsync(queue, []core.Message{{Body: []byte(body), Group: m.group}}, done); err != nil {
				done(nil, err)
				break
			}
		}
		pending.Wait()
		hangUp()
	}
}

// consumeAwhile receives over one connection, either as a subscriber with a session or with long polls. The wait is so
// long that a lost wakeup fails the test.
func (s *stress) consumeAwhile(ctx context.Context, random *rand.Rand, queue string, subscribe bool) {
	defer time.Sleep(time.Millisecond)
	c, ctx, hangUp := s.dial(ctx, random)
	defer hangUp()
	o := core.ReceiveOptions{Max: 1 + random.IntN(10), Wait: time.Hour}
	if subscribe {
		var err error
		if o.Attachment, err = c.Attach(queue, core.AttachOptions{Ranked: true}); err != nil {
			return
		}
		defer o.Attachment.Close()
		o.Owner = c.NewOwner()
		defer func() { _ = o.Owner.Release(nil) }() // fails if the engine has stopped
	}
	for range 20 {
		began := time.Now()
		got, err := c.Receive(ctx, queue, o, nil)
		if err != nil || len(got) == 0 {
			return
		}
		s.noteReceived(began, got)
		if subscribe && random.IntN(20) == 0 {
			return // disconnects without acknowledging
		}
		var all []core.Settlement
		for _, d := range got {
			all = append(all, core.Settlement{Receipt: d.Receipt})
		}
		errs, err := c.Settle(ctx, queue, all, nil)
		if errors.Join(append(errs, err)...) != nil {
			return
		}
		// After the lease has ended, a standard queue reports success for a delete that has no effect.
		if subscribe && ctx.Err() == nil || queue == "fifo" {
			s.noteDeleted(got)
		}
	}
}

func (s *stress) noteReceived(began time.Time, got []core.Delivery) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, d := range got {
		m := s.messages[string(d.Body)]
		if m.received && m.copy != d.Receipt.Key() {
			s.t.Errorf("%s is stored twice, as %v and %v", d.Body, m.copy, d.Receipt.Key())
		}
		if !m.deletedAt.IsZero() && m.deletedAt.Before(began) {
			s.t.Errorf("%s was delivered after its deletion", d.Body)
		}
		if !m.received {
			m.received, m.copy = true, d.Receipt.Key()
			s.orders[m.group] = append(s.orders[m.group], m)
		}
	}
}

func (s *stress) noteDeleted(got []core.Delivery) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, d := range got {
		s.messages[string(d.Body)].deletedAt = time.Now()
	}
}

func (s *stress) checkFates() {
	acked := 0
	for body, m := range s.messages {
		if m.acked {
			acked++
		}
		if m.acked && !m.received || m.refused && m.received {
			s.t.Errorf("%s: acknowledged: %v, refused: %v, received: %v", body, m.acked, m.refused, m.received)
		}
	}
	delete(s.orders, "") // standard queues
	for group, order := range s.orders {
		last := 0
		for _, m := range order {
			if !m.acked {
				continue // a send with an unknown outcome may be stored after the next connection's sends
			}
			if m.number < last {
				s.t.Errorf("group %s: message %d was delivered after %d", group, m.number, last)
			}
			last = m.number
		}
	}
	s.t.Logf("%d of %d sends were acknowledged", acked, len(s.messages))
	if acked == 0 {
		s.t.Error("no send succeeded")
	}
}
