package amqp_test

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/storage"
)

// serveDisk serves a store in a directory, until the result is called.
func serveDisk(t *testing.T, dir string) (_ *fixture, shutDown func()) {
	f, log := newFixture(t), slog.New(slog.DiscardHandler)
	db, boot, err := storage.Open(storage.Options{Dir: dir, Logger: log, Profile: storage.Profile{MemTableBytes: 1 << 20, CacheBytes: 4 << 20}})
	check(t, err)
	o := core.Options{Store: db, Committer: db, Boot: boot, Logger: log}
	frontendtest.WithPlugins(f.plugin)(&o)
	engine, err := core.Open(o)
	check(t, err)
	return f.serve(engine), func() {
		f.stop()
		check(t, errors.Join(engine.Close(), db.Close()))
	}
}

func TestMessagesKeepTheirTypesThroughRestartAndDeadLetterQueue(t *testing.T) {
	t.Parallel()
	section, text, binary := amqptest.Described, amqptest.String("é"), wire.AppendBytes(nil, wire.CodeBinary, "\xff\x00")
	number := func(t wire.Code, n int64) wire.Value { return wire.AppendNumber(nil, t, uint64(n)) }
	uuid, list := wire.Value("\x980123456789abcdef"), amqptest.List(text, amqptest.List())
	var application []wire.Value
	for i, v := range []wire.Value{
		text, amqptest.String(""), binary, wire.Symbol("s"), uuid, wire.AppendNull(nil), wire.AppendBool(nil, true), wire.AppendBool(nil, false),
		number(wire.CodeByte, -128), number(wire.CodeShort, -1), number(wire.CodeInt, 1), number(wire.CodeLong, 1), number(wire.CodeLong, math.MinInt64),
		number(wire.CodeUbyte, 255), number(wire.CodeUshort, 65535), number(wire.CodeUint, math.MaxUint32), number(wire.CodeUlong, -1),
		number(wire.CodeFloat, 0x3dcccccd), number(wire.CodeFloat, 0x7f800000), number(wire.CodeDouble, 1), number(wire.CodeDouble, math.MinInt64),
		number(wire.CodeTimestamp, -5), number(wire.CodeChar, '😀'), wire.Value("\x74dddd"), wire.Value("\x84dddddddd"), wire.Value("\x94dddddddddddddddd"),
		list, section(0x99, text),
	} {
		application = append(application, amqptest.String(fmt.Sprint("p", i)), v)
	}
	fields := section(wire.TypeProperties, amqptest.List(
		uuid, nil, amqptest.String("to"), amqptest.String("subject"), amqptest.String("/exchanges/other/key"), number(wire.CodeUlong, 7),
		wire.Symbol("a/b"), wire.Symbol("gzip"), nil, number(wire.CodeTimestamp, 5), nil, number(wire.CodeUint, 3), text,
	))
	footer := section(wire.TypeFooter, wire.Map(wire.Symbol("sum"), binary))
	bodies := []wire.Value{
		nil, section(wire.TypeData, binary), slices.Concat(section(wire.TypeData, binary), section(wire.TypeData, binary)),
		section(wire.TypeData, wire.AppendBytes(nil, wire.CodeBinary, "")), slices.Concat(section(wire.TypeSequence, list), section(wire.TypeSequence, list)),
	}
	for _, v := range []wire.Value{text, amqptest.String(""), binary, wire.AppendNull(nil), wire.Symbol("s"), uuid, list, wire.Map(text, list)} {
		bodies = append(bodies, section(wire.TypeValue, v))
	}

	dir := t.TempDir()
	f, shutDown := serveDisk(t, dir)
	c := f.connect()
	link, header := c.attach(amqptest.Sender("q")), section(wire.TypeHeader, amqptest.List(wire.AppendBool(nil, true), number(wire.CodeUbyte, 200)))
	for _, body := range bodies {
		c.sendOn(link, nil, slices.Concat(header, annotation("x-opt-mine", list), fields, section(wire.TypeApplicationProperties, wire.Map(application...)), body, footer))
	}
	check(t, c.Close())
	shutDown()

	f, shutDown = serveDisk(t, dir)
	defer shutDown()
	c = f.connect()
	defer c.Close()
	for _, queue := range []string{"q", destination.DeadLetterQueue} {
		link, outcome := c.consume(queue, 100), wire.TypeRejected
		for _, body := range bodies {
			d := c.next(link)
			priority, _ := d.Field(wire.TypeHeader, 1).Int()
			annotations := d.Section(wire.TypeMessageAnnotations)
			if !bytes.Contains(d.Payload, fields) || priority != 200 || !bytes.Equal(annotations.Lookup("x-opt-mine"), list) {
				t.Fatalf("%s delivered %q", queue, d.Payload)
			}
			for i := 0; i < len(application); i += 2 {
				if got := d.Section(wire.TypeApplicationProperties).Lookup(string(application[i].Content())); !bytes.Equal(got, application[i+1]) {
					t.Errorf("%s delivered the property %x as %x", queue, application[i+1], got)
				}
			}
			if !bytes.HasSuffix(d.Payload, slices.Concat(d.Section(wire.TypeApplicationProperties), body, footer)) {
				t.Errorf("%s delivered %q, want the body %q", queue, d.Payload, body)
			}
			if queue != "q" {
				outcome = wire.TypeAccepted
				if string(annotations.Lookup("x-opt-ORIG-QUEUE").Content()) != "q" {
					t.Errorf("the dead letter has the annotations %q", annotations)
				}
			}
			check(t, c.Settle(d, wire.State{Outcome: outcome}))
		}
	}
}

func TestDelayAndPriority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		c := connect(t, f.servePipes().Dial(t), amqptest.Options{})
		defer c.Close()
		f.declare("q", func(c *settings.QueueConfig) { c.Kind = settings.KindPriority })
		out, in := c.attach(amqptest.Sender("q")), c.attach(amqptest.Receiver("q"))
		at := wire.AppendNumber(nil, wire.CodeLong, uint64(time.Now().Add(10*time.Second).UnixMilli()))
		c.sendOn(out, nil, amqptest.Text("later", annotation("x-opt-delivery-time", at)))
		c.sendOn(out, nil, amqptest.Text("normal"))
		c.sendOn(out, nil, slices.Concat(amqptest.Described(wire.TypeHeader, amqptest.List(nil, wire.AppendNumber(nil, wire.CodeUbyte, 5))),
			amqptest.Described(wire.TypeValue, amqptest.String("urgent"))))
		time.Sleep(9 * time.Second)
		c.drain(in, "urgent", "normal")
		time.Sleep(2 * time.Second)
		c.drain(in, "later")
	})
}

func TestRepeatingSchedule(t *testing.T) {
	long := func(name string, n uint64) wire.Value {
		return slices.Concat(wire.Symbol("x-opt-delivery-"+name), wire.AppendNumber(nil, wire.CodeLong, n))
	}
	for _, test := range []struct {
		annotations []wire.Value
		want        []int // deliveries in each second
	}{
		{[]wire.Value{long("delay", 1500), long("period", 2000), long("repeat", 2)}, []int{0, 1, 0, 1, 0, 1, 0, 0}},
		{[]wire.Value{long("period", 1400), long("repeat", 1)}, []int{0, 1, 1, 0, 0}},
		{[]wire.Value{long("delay", 1500), long("repeat", 2)}, []int{0, 3, 0}},
		{[]wire.Value{long("period", 1500)}, []int{0, 1, 0, 0}},
		{[]wire.Value{long("repeat", 2)}, []int{1, 0}},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := connect(t, newFixture(t).servePipes().Dial(t), amqptest.Options{})
			defer c.Close()
			out, in := c.attach(amqptest.Sender("q")), c.attach(amqptest.Receiver("q"))
			entries, start := wire.BeginCompound(nil, wire.CodeMap)
			entries = wire.EndCompound(append(entries, slices.Concat(test.annotations...)...), start, 2*len(test.annotations))
			c.sendOn(out, nil, amqptest.Text("m", amqptest.Described(wire.TypeMessageAnnotations, entries)))
			for _, n := range test.want {
				time.Sleep(time.Second)
				c.drain(in, slices.Repeat([]string{"m"}, n)...)
			}
		})
	}
}
