package bridge

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/bridge/internal/amqp"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/frontends/bridge/internal/sqs"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/plugins"
)

const (
	minRetry, maxRetry = 500 * time.Millisecond, 30 * time.Second
	dialTimeout        = 10 * time.Second
	// stableAfter is how long a connection must last for the delay between attempts to start again from minRetry.
	stableAfter = 10 * time.Second
	// closeGrace is how long flows may take to send their last acknowledgements before their connection is closed.
	closeGrace = time.Second
)

// backoff is the upper bound of the latest delay between attempts. It is zero after a success.
type backoff time.Duration

// wait sleeps for a random time, up to twice as long as before. It returns false if ctx ends first.
func (b *backoff) wait(ctx context.Context) bool {
	limit := min(max(2*time.Duration(*b), 2*minRetry), maxRetry)
	*b = backoff(limit)
	return wait.For(ctx.Done(), limit/2+rand.N(limit/2))
}

// supervisor keeps one connection to a remote open, and runs links on it.
type supervisor struct {
	plugin  *Plugin
	broker  plugins.Broker
	remote  *Remote
	links   []*link
	session *session // nil unless the remote uses MQTT
	first   int      // index of the URL to try first
}

// connection is an open connection to a remote.
type connection struct {
	driver.Conn
	account *budget.Account
	fail    func(error) // ends the connection's context
	trusted atomic.Bool // the remote is a LeaseMQ broker that accepts the user as a bridge
	// recognized is set if the remote is a LeaseMQ broker, which keeps paths whether or not it trusts the user.
	recognized atomic.Bool
	// confirmedAt is when the remote last confirmed a message of any flow, in Unix nanoseconds.
	confirmedAt atomic.Int64
	// mayStart has a channel for each MQTT link, which is closed once an outgoing one need not wait for the incoming ones.
	mayStart map[*link]chan struct{}
	// turns is nil unless the outgoing MQTT links start one after another. Each link's channel is then closed in its turn.
	turns map[*link]chan struct{}
	// uploadedAt is the time of the latest call of driver.Options.Uploading, in Unix nanoseconds.
	uploadedAt atomic.Int64
	// collectingSince is the time, in Unix milliseconds, since which the queues of outgoing MQTT links get every message.
	collectingSince int64
}

func (c *connection) sinceUpload() time.Duration {
	return time.Since(time.Unix(0, c.uploadedAt.Load()))
}

// run connects again whenever the connection fails, until ctx ends.
func (s *supervisor) run(ctx context.Context) {
	var running sync.WaitGroup
	defer crash.Wait(&running)
	for _, l := range s.links {
		l.replies.ctx = ctx
		l.replies.dial = s.dial
		running.Go(l.replies.run)
	}

	var retry backoff
	for {
		for _, l := range s.links { // topic messages must be kept while the remote is down
			l.prepareOrNote(ctx)
		}
		var err error
		if s.session != nil {
			err = s.session.prepare(ctx)
		}
		began := time.Now()
		confirmedBefore := s.confirmed()
		if err == nil {
			err = s.connect(ctx)
		}
		if ctx.Err() != nil {
			return
		}

		for _, l := range s.links {
			l.status.disconnect(err)
		}
		if errors.Is(err, errLost) {
			tookTurns := s.session != nil && s.session.turns.started > 0 // the other links must not wait because of one
			madeProgress := tookTurns || time.Since(began) > stableAfter || s.confirmed() > confirmedBefore
			if madeProgress {
				retry = 0
			}
		}
		if !retry.wait(ctx) {
			return
		}
	}
}

func (s *supervisor) confirmed() (n int64) {
	for _, l := range s.links {
		n += l.status.snapshot().Forwarded
	}
	return n
}

// errLost marks the failure of a connection that had been established.
var errLost = errors.New("connection lost")

// connect tries the remote's URLs in turn, and runs the links on the first connection until that fails.
func (s *supervisor) connect(ctx context.Context) (err error) {
	for range s.remote.URLs {
		address := s.remote.URLs[s.first]
		confirmed := s.confirmed()
		failure := s.serve(ctx, address)
		if s.confirmed() == confirmed { // a node can accept connections and still confirm nothing
			s.first = (s.first + 1) % len(s.remote.URLs)
		}
		if failure = fmt.Errorf("%s: %w", address, failure); errors.Is(failure, errLost) || err == nil {
			err = failure
		} else {
			err = fmt.Errorf("%w; %w", err, failure)
		}
		if errors.Is(err, errLost) {
			break
		}
	}
	return err
}

// serve connects to one URL, and runs the links until the connection fails or ctx ends.
func (s *supervisor) serve(ctx context.Context, address string) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	c := &connection{fail: fail, account: s.links[0].openAccount(fail)}
	defer c.account.Close()
	var err error
	if c.Conn, err = s.dial(ctx, address, c); err != nil {
		return err
	}
	var running sync.WaitGroup
	if s.session != nil {
		s.session.begin(ctx, c)
		defer s.session.end(ctx)
	}
	for _, l := range s.links {
		l.status.connect(address, s.session != nil && l.incoming())
		running.Go(func() { l.run(ctx, c) })
	}
	if s.session != nil {
		running.Go(func() { s.session.run(ctx, c) })
	}
	<-ctx.Done()
	closeConn := sync.OnceFunc(c.Close)
	defer time.AfterFunc(closeGrace, closeConn).Stop()
	running.Wait()
	closeConn()
	return fmt.Errorf("%w: %w", errLost, context.Cause(ctx))
}

func (s *supervisor) dial(ctx context.Context, address string, c *connection) (_ driver.Conn, err error) {
	r := s.remote
	client := s.links[0].client
	o := driver.Options{
		User:             r.User,
		Password:         string(r.Password),
		ClientID:         cmp.Or(r.ClientID, s.plugin.config.Site+"."+r.Name),
		Window:           s.links[0].window(),
		Account:          c.account,
		MaxBodyBytes:     client.MaxBodyBytes(),
		Now:              s.broker.Now,
		ExpiryFromSender: client.ExpiryFromSender,
		Fail:             c.fail,
		Missed:           s.missed,
		Uploading:        func() { c.uploadedAt.Store(time.Now().UnixNano()) },
		Recognized:       func(trust message.Trust) { s.recognized(c, trust) },
		Dropped: func(filter string, counted discard.Reason, reason error) {
			client.Discards().Add(counted, r.principal(), 1)
			s.missed(filter, reason)
		},
	}
	for _, l := range s.links {
		if l.incoming() && l.Topic != "" {
			if o.Filters == nil || l.window() < o.Window {
				o.Window = l.window()
			}
			o.Filters = append(o.Filters, l.remoteFilter())
		}
	}
	o.URL, _ = url.Parse(address)               // Validate has accepted it
	if o.TLS, err = r.tlsConfig(); err != nil { // picks up renewed certificates
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	if s.session != nil {
		return s.session.dialer.Dial(ctx, o)
	}
	return map[string]driver.Dial{protocolAMQP: amqp.Dial, protocolSQS: sqs.Dial}[r.protocol()](ctx, o)
}

// missed implements [driver.Options.Missed].
func (s *supervisor) missed(filter string, reason error) {
	for _, l := range s.links {
		if l.incoming() && (filter == "" || filter == l.remoteFilter()) {
			l.status.miss(reason)
		}
	}
}
