package combinations

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/cluster/router/routertest"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

// drivers lists the protocols.
func drivers() []*driver {
	return []*driver{sqsDriver(), stompDriver(), mqttDriver(), openWireDriver(), amqpDriver()}
}

// A driver connects the scenarios to one protocol.
type driver struct {
	name          string
	plugin        func() frontendtest.Plugin // its listener must have the plugin's name
	homeShardOnly bool                       // a node forwards the protocol's connections to shard 0
	connect       func(conn net.Conn, clientID string) (client, error)
	traits        traits
	// cannotSend and cannotReceive explain which features, or sets of features, the protocol has no way to ask for.
	cannotSend, cannotReceive map[features]string
}

// client is one connection. Its methods wait for the broker's response, and return a *refusal if that is an error.
type client interface {
	send(to destination, m message) error
	// subscribe adds a consumer. The deliver function runs on another goroutine.
	subscribe(from destination, o options, deliver func(delivery)) error
	// close ends the connection in an orderly way. The application has seen all deliveries.
	close() error
}

// transactor is a client with transactions. Between begin and end, sends and settlements are part of the transaction.
type transactor interface {
	begin() error
	end(commit bool) error
}

// requester is a client that asks for its messages; see traits.
type requester interface {
	// request asks for one batch, without waiting for it. If the connection has several consumers, i selects one.
	request(i int) error
}

// destination is a queue, a temporary queue or a durable subscription.
type destination struct {
	name      string // of the queue or subscription
	topic     string // set for a durable subscription; the queue with the subscription's name forwards to it
	temporary bool
	address   any // where the sender reaches the temporary queue; see delivery.replyTo
}

func (d destination) isFIFO() bool { return strings.HasSuffix(d.name, ".fifo") }

// delivery is a message that a consumer has received.
type delivery struct {
	id      string // the body
	count   int    // deliveries including this one, or 0 if the protocol does not tell
	replyTo any    // in the protocol's own form
	settle  func(ack bool) error
	at      time.Time // set by the scenario
}

// refusal is an error response from the broker, as opposed to a lost connection or a timeout.
type refusal struct {
	reason string
	party  string // who was refused; set by the scenario
}

func (r *refusal) Error() string { return "refused: " + r.reason }

// responses passes the results of requests from a connection's reader to its writer.
type responses chan error

func newResponses() responses { return make(responses, 2) } // a response, and the end of the connection

// await returns the response to a request, given the result of writing it.
func (r responses) await(writeErr error) error {
	select {
	case err := <-r:
		return err
	case <-time.After(time.Minute):
		return errors.Join(errors.New("no response"), writeErr)
	}
}

// broker is one or two shards with all frontends. Use it inside synctest.Test.
type broker struct {
	t         *testing.T
	engines   []*core.Engine
	admin     *core.Client
	operator  *core.Client                            // may also use histories
	listeners []map[string]*frontendtest.PipeListener // by shard and protocol
	conns     []net.Conn
}

func startBroker(t *testing.T, sharded bool) *broker {
	b := &broker{t: t}
	var frontends [2][]any
	for shard := range frontends {
		for _, d := range drivers() {
			if shard == 0 || sharded && !d.homeShardOnly {
				frontends[shard] = append(frontends[shard], d.plugin())
			}
		}
		host := plugintest.NewHost()
		for _, p := range frontends[shard] {
			host.Metrics = plugintest.NewHost().Metrics
			b.check(p.(plugins.Plugin).Init(host))
		}
	}
	hooks := func(o *core.Options) {
		frontendtest.WithPlugins(frontends[0]...)(o)
		o.QueueDefaults = func(q *core.Queue) {
			for _, p := range frontends[0] {
				if defaulter, ok := p.(plugins.QueueDefaulter); ok {
					defaulter.QueueDefaults(q)
				}
			}
		}
	}
	if sharded {
		cluster := routertest.New(t, 2, hooks)
		b.engines = []*core.Engine{cluster.Shard(0).Engine, cluster.Shard(1).Engine}
	} else {
		b.engines = []*core.Engine{frontendtest.NewEngine(t, hooks)}
	}
	b.admin = b.engines[0].Client(core.Principal{Broker: true})
	b.operator = b.engines[0].Client(core.Principal{Broker: true, Operator: true})
	ctx, stop := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	for shard, engine := range b.engines {
		b.listeners = append(b.listeners, map[string]*frontendtest.PipeListener{})
		for _, p := range frontends[shard] {
			f, ln := p.(frontendtest.Plugin), frontendtest.NewPipeListener()
			b.listeners[shard][f.Name()] = ln
			serving.Go(func() {
				if err := f.Serve(ctx, plugins.BrokerFor(f, engine), map[string]net.Listener{f.Name(): ln}); err != nil {
					t.Errorf("serve %s: %v", f.Name(), err)
				}
			})
		}
	}
	t.Cleanup(func() {
		stop()
		serving.Wait()
	})
	return b
}

func (b *broker) check(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

var defaultConfig = sync.OnceValue(func() configs.Config { return configs.Default() })

// configure validates and installs a policy as a node does, and creates the queue that has the destination's name.
func (b *broker) configure(p configs.Policy, to destination, own configs.Queue) error {
	config := defaultConfig()
	config.Policies = []configs.Policy{p}
	compiled, err := queuesettings.CompilePolicies(config.Policies, nil)
	if err = errors.Join(config.Check(nil), err); err != nil {
		return &refusal{reason: err.Error()}
	}
	for _, e := range b.engines {
		e.SetPolicies(compiled)
	}
	cfg, err := queuesettings.Declared(own).NewConfig(to.name, nil)
	if err != nil {
		return err
	}
	if _, _, err := b.admin.Declare(b.t.Context(), to.name, cfg); err != nil {
		return &refusal{reason: err.Error()}
	}
	return nil
}

func (b *broker) connect(d *driver, shard int, clientID string) client {
	conn := b.listeners[shard][strings.ToLower(d.name)].Dial(b.t)
	b.conns = append(b.conns, conn)
	c, err := d.connect(conn, clientID)
	b.check(err)
	return c
}

// disconnect closes the remaining connections.
func (b *broker) disconnect() {
	for _, conn := range b.conns {
		_ = conn.Close()
	}
	b.conns = nil
	synctest.Wait()
}
