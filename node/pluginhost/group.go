package pluginhost

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/failures"
	"github.com/leasemq/broker/plugins"
)

// Group tracks frontends and Runner plugins that stop together.
type Group struct {
	ctx       context.Context
	cancel    context.CancelFunc
	frontends []*Plugin
	listeners []net.Listener
	running   sync.WaitGroup
	failed    chan error
}

// NewGroup returns an empty group.
func NewGroup() *Group {
	ctx, cancel := context.WithCancel(context.Background())
	return &Group{ctx: ctx, cancel: cancel, failed: make(chan error, 1)}
}

// Serve starts a frontend.
func (g *Group) Serve(p *Plugin, frontend plugins.Frontend, b plugins.Broker, listeners map[string]net.Listener) {
	b = plugins.BrokerFor(frontend, b)
	g.frontends = append(g.frontends, p)
	g.running.Go(func() {
		err := p.run("Serve", func() error { return frontend.Serve(g.ctx, b, listeners) })
		if g.ctx.Err() != nil {
			return
		}
		select {
		case g.failed <- cmp.Or(err, fmt.Errorf("plugin %s: Serve returned before the term ended", p.name)):
		default:
		}
	})
}

// Go runs f in a goroutine of the group. It must return when its context is canceled.
func (g *Group) Go(f func(context.Context)) {
	g.running.Go(func() { f(g.ctx) })
}

// Run starts a runner, and logs its failure.
func (g *Group) Run(p *Plugin, runner plugins.Runner, b plugins.Broker) {
	g.Go(func(ctx context.Context) {
		err := p.Call("Run", func() error { return runner.Run(ctx, plugins.BrokerFor(runner, b)) })
		if err != nil && ctx.Err() == nil {
			p.log.Error("plugin runner failed", "plugin", p.name, "error", err)
			noteStopped(p, b)
		}
	})
}

// noteStopped records that a runner has failed. Its error is left out, because it could quote a secret.
func noteStopped(p *Plugin, b plugins.Broker) {
	b.Client(core.Principal{Broker: true}).Failures().Fail(failures.Plugin, p.name, func() failures.Failure {
		return failures.Failure{
			Subject: "the plugin " + p.name,
			Cause:   "has stopped its background work after an error",
			Remedy:  `find "plugin runner failed" in the log, fix the cause, and restart the node`,
			Check:   func(time.Duration) failures.State { return failures.Ongoing }, // until the term ends
		}
	})
}

// CloseOnStop makes [Group.Stop] close the listener.
func (g *Group) CloseOnStop(ln net.Listener) { g.listeners = append(g.listeners, ln) }

// Frontends returns the frontends that the group has started.
func (g *Group) Frontends() []*Plugin { return g.frontends }

// Failed returns a channel that receives the error of the first frontend that stops early.
func (g *Group) Failed() <-chan error { return g.failed }

// Pause holds back the requests of the frontends that implement plugins.Pauser.
func (g *Group) Pause() (err error) {
	for p, pauser := range Implementing[plugins.Pauser](g.frontends) {
		err = errors.Join(err, p.Do("PauseRequests", pauser.PauseRequests))
	}
	return err
}

// Resume lets the paused frontends continue with another broker.
func (g *Group) Resume(b plugins.Broker) (err error) {
	for p, pauser := range Implementing[plugins.Pauser](g.frontends) {
		own := plugins.BrokerFor(pauser, b)
		err = errors.Join(err, p.Do("ResumeRequests", func() { pauser.ResumeRequests(own) }))
	}
	return err
}

// Stop tells the plugins to stop, without waiting for them. It may be called more than once.
func (g *Group) Stop() {
	g.cancel()
	for _, ln := range g.listeners {
		_ = ln.Close() // the frontend may have closed it already
	}
}

// Stopped returns a channel that is closed once the plugins of all groups have returned.
func Stopped(groups ...*Group) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		for _, g := range groups {
			g.running.Wait()
		}
	}()
	return done
}
