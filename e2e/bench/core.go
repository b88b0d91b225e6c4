package main

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/storage"
)

// coreDriver runs the queue core and its storage in this process.
type coreDriver struct {
	o      *options
	db     *storage.DB
	engine *core.Engine
	client *core.Client
}

func coreCommand(o *options) (*cobra.Command, driver) {
	cmd := &cobra.Command{
		Use:   "core",
		Short: "Benchmark the queue core and storage without a protocol",
		Long:  "The core runs in this process, so the server's CPU time and memory include the load generator.",
	}
	o.addQueueFlags(cmd, 10)
	f := cmd.Flags()
	f.IntVar(&o.Producers, "producers", 32, "number of producers")
	f.IntVar(&o.Consumers, "consumers", 32, "number of consumers; 0 to only send")
	f.IntVar(&o.Window, "window", 1, "maximum uncommitted batches per producer")
	return cmd, &coreDriver{o: o}
}

func (d *coreDriver) configure() error {
	d.o.pids = []int{os.Getpid()}
	return nil
}

func (d *coreDriver) setup(ctx context.Context) error {
	o := storage.Options{
		Dir:    d.o.data,
		Memory: d.o.Memory,
		Sync:   storage.SyncCommit,
		Logger: slog.New(slog.DiscardHandler),
	}
	switch d.o.Sync {
	case "interval":
		o.Sync = storage.SyncInterval
	case "never":
		o.Sync = storage.SyncNever
	}
	db, boot, err := storage.Open(o)
	if err != nil {
		return err
	}
	engine, err := core.Open(core.Options{Store: db, Committer: db, Boot: boot})
	if err != nil {
		return errors.Join(err, db.Close())
	}
	d.db = db
	d.engine = engine
	d.client = engine.Client(core.Principal{Broker: true})
	kind := settings.KindStandard
	if d.o.FIFO {
		kind = settings.KindFIFO
	}
	for i := range d.o.Destinations {
		if _, _, err := d.client.Declare(ctx, d.o.destination(i), settings.DefaultQueueConfig(kind)); err != nil {
			return err
		}
	}
	return nil
}

func (d *coreDriver) cleanup(context.Context) error {
	if d.engine == nil {
		return nil
	}
	return errors.Join(d.engine.Close(), d.db.Close())
}

func (d *coreDriver) connect(_ context.Context, p *producer) (sender, error) {
	return &coreSender{client: d.client, producer: p, queue: d.o.destination(p.index)}, nil
}

func (d *coreDriver) subscribe(ctx context.Context, to *consumer) (func(), error) {
	ctx, cancel := context.WithCancel(ctx)
	var (
		queue       = d.o.destination(to.index)
		deliveries  []core.Delivery
		settlements []core.Settlement
		errs        []error
	)
	receive := func() (_ int, err error) {
		o := core.ReceiveOptions{Max: d.o.Batch, Wait: time.Second}
		deliveries, err = d.client.Receive(ctx, queue, o, deliveries[:0])
		settlements = settlements[:0]
		for i := range deliveries {
			to.deliver(deliveries[i].Body)
			settlements = append(settlements, core.Settlement{
				Receipt: deliveries[i].Receipt,
				Action:  core.SettleDelete,
			})
		}
		return len(deliveries), err
	}
	remove := func() (err error) {
		errs, err = d.client.Settle(ctx, queue, settlements, errs[:0])
		return errors.Join(err, errors.Join(errs...))
	}
	return to.poll(ctx, cancel, receive, remove), nil
}

type coreSender struct {
	client   *core.Client
	producer *producer
	queue    string
	messages []core.Message
}

func (s *coreSender) send(slot int, batch []message) error {
	s.messages = s.messages[:0]
	for _, m := range batch {
		s.messages = append(s.messages, core.Message{Body: m.body, Group: m.group, DedupID: m.dedupID})
	}
	return s.client.PublishAsync(s.queue, s.messages, func(_ []core.Published, err error) {
		if err == nil {
			err = s.producer.ack(slot)
		}
		if err != nil {
			s.producer.run.fail(err)
		}
	})
}

func (*coreSender) flush() error { return nil }
func (*coreSender) close()       {}
