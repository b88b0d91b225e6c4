package amqp_test

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/amqp"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

// passwords admits every user with the password "secret".
type passwords struct{}

func (passwords) Authenticate(_ context.Context, c plugins.Credentials) (core.Principal, error) {
	switch c.Password {
	case "":
		return core.Principal{}, plugins.ErrSkip
	case "secret":
		return core.Principal{Name: c.User}, nil
	case "unavailable":
		return core.Principal{}, plugins.ErrUnavailable
	}
	return core.Principal{}, plugins.ErrUnauthenticated
}

func withPasswords(f *fixture, _ *amqp.Config) { f.host = plugintest.NewHost(passwords{}) }

func TestSASL(t *testing.T) {
	secured, open := start(t, withPasswords), newFixture(t)
	open.serve(open.newEngine())
	for _, tc := range []struct {
		broker              *fixture
		mechanism, response string
		code                uint8
	}{
		{open, "ANONYMOUS", "", wire.SASLOK},
		{open, "PLAIN", "\x00any\x00thing", wire.SASLOK},
		{open, "SCRAM-SHA-256", "", wire.SASLRefused},
		{secured, "PLAIN", "\x00ann\x00secret", wire.SASLOK},
		{secured, "PLAIN", "ann\x00ann\x00secret", wire.SASLOK},
		{secured, "PLAIN", "", wire.SASLOK}, // responds to a challenge
		{secured, "PLAIN", "root\x00ann\x00secret", wire.SASLRefused},
		{secured, "PLAIN", "ann", wire.SASLRefused},
		{secured, "PLAIN", "\x00ann\x00wrong", wire.SASLRefused},
		{secured, "PLAIN", "\x00ann\x00unavailable", wire.SASLTemporary},
		{secured, "ANONYMOUS", "", wire.SASLRefused},
		{secured, "EXTERNAL", "", wire.SASLRefused},
	} {
		c := client{amqptest.New(tc.broker.dial()), t}
		check(t, c.Greet(wire.SASLHeader))
		if offered := await[*wire.SASLMechanisms](c).Mechanisms; slices.Contains(offered, "ANONYMOUS") != (tc.broker == open) {
			t.Errorf("the broker offers %q", offered)
		}
		c.write(&wire.SASLInit{Mechanism: tc.mechanism, Response: []byte(tc.response)})
		if tc.mechanism == "PLAIN" && tc.response == "" {
			await[*wire.SASLChallenge](c)
			c.write(&wire.SASLResponse{Response: []byte("\x00ann\x00secret")})
		}
		code := await[*wire.SASLOutcome](c).Code
		if err := c.Greet(wire.Header); code != tc.code || (err == nil) != (code == wire.SASLOK) {
			t.Errorf("%s %q ended with the code %d and then %v, want %d", tc.mechanism, tc.response, code, err, tc.code)
		}
	}
}

func TestSASLExternalUsesTheClientCertificate(t *testing.T) {
	t.Parallel()
	public, private, err := ed25519.GenerateKey(nil)
	check(t, err)
	template := &x509.Certificate{Subject: pkix.Name{CommonName: "ann"}, DNSNames: []string{"broker"}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	check(t, err)
	cert, err := x509.ParseCertificate(der)
	check(t, err)
	roots := x509.NewCertPool()
	roots.AddCert(cert)
	config := &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: private}},
		RootCAs:      roots, ClientCAs: roots, ClientAuth: tls.RequireAndVerifyClientCert, ServerName: "broker",
	}
	dial := func(limits frontends.Limits) *tls.Conn {
		listener, err := tls.Listen("tcp", "127.0.0.1:0", config)
		check(t, err)
		f := newFixture(t, withPasswords)
		f.serveOn(frontends.NewListener(listener, limits, nil))
		f.address = listener.Addr().String()
		return tls.Client(f.dial(), config)
	}

	// Qpid JMS prefers EXTERNAL to its password, so it must not be offered where a certificate is no login.
	other := client{amqptest.New(dial(frontends.Limits{})), t}
	check(t, other.Greet(wire.SASLHeader))
	if offered := await[*wire.SASLMechanisms](other).Mechanisms; !slices.Equal(offered, []string{"PLAIN"}) {
		t.Errorf("the broker offers %q, want only PLAIN", offered)
	}

	c := connect(t, dial(frontends.Limits{CertificateLogin: true}), amqptest.Options{SASL: &wire.SASLInit{Mechanism: "EXTERNAL"}})
	c.sendOn(c.attach(amqptest.Sender("q")), nil, amqptest.Text("a", properties(fieldUser, wire.AppendBytes(nil, wire.CodeBinary, "ann"))))
}

func TestOtherHeadersGetTheSASLHeader(t *testing.T) {
	f := start(t, withPasswords)
	for _, header := range []string{wire.Header, "AMQP\x00\x00\x09\x01", "AMQP\x02\x01\x00\x00", "G"} {
		conn := f.dial()
		_, err := io.WriteString(conn, header)
		check(t, cmp.Or(err, conn.SetReadDeadline(time.Now().Add(amqptest.Timeout))))
		if got, err := io.ReadAll(conn); string(got) != wire.SASLHeader || err != nil {
			t.Errorf("the response to %q is %q, %v", header, got, err)
		}
	}
}

func TestUserIDMustBeTheAuthenticatedUser(t *testing.T) {
	c := start(t, withPasswords).connectWith(amqptest.Options{SASL: amqptest.Plain("ann", "secret")})
	link := c.attach(amqptest.Sender("q"))
	for user, condition := range map[string]string{"ann": "", "bob": wire.UnauthorizedAccess} {
		_, err := c.Send(link, nil, amqptest.Text("a", properties(fieldUser, wire.AppendBytes(nil, wire.CodeBinary, user))))
		wantCondition(t, err, condition)
	}
}

func TestSoleContainerIDRefusesSecondConnection(t *testing.T) {
	f := start(t)
	sole := amqptest.Options{Open: wire.Open{ContainerID: "app", Desired: []string{"sole-connection-for-container"}}}
	first := f.connectWith(sole)
	second, err := amqptest.Connect(f.dial(), sole)
	wantCondition(t, err, wire.InvalidField)
	failed, _ := second.Remote.Properties.Lookup("amqp:connection-establishment-failed").Bool()
	if e, _ := errors.AsType[*wire.Error](err); !failed || string(e.Info.Lookup("invalid-field").Content()) != "container-id" {
		t.Errorf("the refusal %+v after %+v does not name the container ID", e, second.Remote)
	}
	first.write(&wire.Close{})
	first.wantClose("")
	f.connectWith(sole)
}

func frames(bodies ...wire.Body) (b []byte) {
	for _, body := range bodies {
		b = new(wire.Encoder).Append(b, wire.Frame{Body: body})
	}
	return b
}

func TestProtocolErrorsCloseTheConnection(t *testing.T) {
	f := start(t)
	sender, receiver := amqptest.Sender("q"), amqptest.Receiver("q")
	longName := wire.Attach{Name: strings.Repeat("n", 600)}
	onChannel := func(channel uint16, body wire.Body) []byte {
		return new(wire.Encoder).Append(nil, wire.Frame{Channel: channel, Body: body})
	}
	for i, tc := range []struct {
		input     []byte
		condition string
	}{
		{[]byte("\x00\x01\x00\x01\x02\x00\x00\x00"), wire.FramingError},
		{[]byte("\x00\x00\x00\x09\x02\x00\x00\x00\xff"), wire.DecodeError},
		{onChannel(10_000, &wire.Begin{}), wire.FramingError},
		{onChannel(1, &wire.Flow{}), wire.IllegalState},
		{frames(&wire.Begin{}), wire.IllegalState},
		{frames(&wire.Open{}), wire.IllegalState},
		{frames(&wire.SASLInit{}), wire.IllegalState},
		{frames(&sender, &sender), wire.HandleInUse},
		{frames(&wire.Transfer{}), wire.UnattachedHandle},
		{frames(&wire.Detach{}), wire.UnattachedHandle},
		{frames(&sender, &wire.Transfer{}), wire.InvalidField},
		{frames(&receiver, &wire.Transfer{ID: wire.Some(0)}), wire.IllegalState},
		{frames(&wire.Disposition{Receiver: true, Settled: true, First: 5, Last: wire.Some(4)}), wire.InvalidField},
		{frames(&wire.Disposition{Receiver: true, Settled: true, State: wire.State{Transaction: []byte("x")}}), wire.UnknownTransaction},
		{frames(&longName), wire.FrameSizeTooSmall},
	} {
		t.Log("case", i)
		c := f.connectWith(narrowest())
		check(t, c.WriteBytes(tc.input))
		c.wantClose(tc.condition)
	}
	_, err := amqptest.Connect(f.dial(), amqptest.Options{Open: wire.Open{MaxFrameSize: wire.Some(511)}})
	wantCondition(t, err, wire.InvalidField)
}

func TestShutdownEndsConnectionWithoutCountingFailures(t *testing.T) {
	f := start(t)
	c := f.connect()
	c.send("q", "a")
	c.expect(c.consume("q", 1), "a")
	go f.stop()
	c.wantEOF()
	check(t, c.Close())
	f.stop()
	f.wantFailures("q", 0)
}

func TestIdleTimeouts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := connect(t, newFixture(t).servePipes().Dial(t), amqptest.Options{Open: wire.Open{IdleTimeout: 14_000}})
		defer c.Close()
		began := time.Now()
		for range 12 { // longer than the broker waits for a silent client
			f, err := c.Next(8*time.Second, func(wire.Frame) bool { return true })
			if err != nil || f.Body != nil {
				t.Fatalf("got %+v, %v after %v; want an empty frame", f, err, time.Since(began))
			}
			check(t, c.WriteBytes([]byte(wire.EmptyFrame)))
		}
		began = time.Now()
		_, err := c.Next(time.Hour, func(wire.Frame) bool { return false })
		wantCondition(t, err, wire.ResourceLimitExceeded)
		if time.Since(began).Round(time.Second) != time.Minute || c.Remote.IdleTimeout != 30_000 {
			t.Errorf("the broker announced %d ms and closed after %v", c.Remote.IdleTimeout, time.Since(began))
		}
	})
}

func TestAckTimeoutCountsFromTheLatestOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		f := newFixture(t, func(f *fixture, _ *amqp.Config) {
			f.host.Protocols.AckTimeout, f.host.Protocols.IdleTimeout = time.Minute, 0
			f.host.Logger = slog.New(slog.NewTextHandler(&log, nil))
		})
		c := connect(t, f.servePipes().Dial(t), amqptest.Options{})
		defer c.Close()
		c.send("q", "a", "b", "c")
		for _, d := range c.expect(c.consume("q", 3), "a", "b", "c")[:2] {
			time.Sleep(50 * time.Second)
			c.accept(nil, d)
		}
		time.Sleep(50 * time.Second)
		f.wantMessages("q", 1, 1)
		c.wantClose(wire.ResourceLimitExceeded)
		synctest.Wait()
		if !strings.Contains(log.String(), `WARN msg="acknowledgement timeout`) {
			t.Errorf("the log has no warning about the timeout:\n%s", &log)
		}
	})
}

func TestConsumerHasNoAckTimeoutByDefault(t *testing.T) {
	tier.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, func(f *fixture, _ *amqp.Config) { f.host.Protocols.IdleTimeout = 0 })
		c := connect(t, f.servePipes().Dial(t), amqptest.Options{})
		defer c.Close()
		c.send("q", "a", "b")
		held := c.expect(c.consume("q", 2), "a", "b")
		time.Sleep(13 * time.Hour) // longer than any visibility timeout
		f.wantMessages("q", 2, 2)
		c.accept(nil, held[0])
		f.wantMessages("q", 1, 1)
		c.Close()
		synctest.Wait()
		f.wantMessages("q", 1, 0)
	})
}

func TestUnfinishedMessagesAreLimited(t *testing.T) {
	f := start(t, smallBodies)
	c, part := f.connect(), make([]byte, 30_000)
	for id := range uint32(1000) {
		link := c.attach(amqptest.Sender(""))
		await[*wire.Flow](c)
		c.part(wire.Transfer{Handle: link, ID: wire.Some(id), More: true}, part)
	}
	if used := f.host.Memory.Stats().Used; used > 10<<20 {
		t.Errorf("the connection is charged %d bytes", used)
	}
	c.part(wire.Transfer{Handle: 1000}, nil)
	wantCondition(t, &await[*wire.Disposition](c).State.Error, wire.ResourceLimitExceeded)
}

func TestEndedSessionsLeaveNoMemoryCharged(t *testing.T) {
	f := start(t)
	f.declare("q", func(c *settings.QueueConfig) { c.InOrder = true })
	sender := f.connect()
	sender.send("q", "a", "b", "c", strings.Repeat("x", 2000))
	c := f.connectWith(amqptest.Options{Window: 4, Open: wire.Open{MaxFrameSize: wire.Some(wire.MinFrameLimit)}})
	before := f.host.Memory.Stats().Used
	for round := range 150 {
		link := c.attach(amqptest.Receiver("q"))
		c.write(&wire.Flow{Window: wire.Window{Incoming: 4}, Handle: wire.Some(link), Credit: wire.Some(4)})
		coordinator, out := c.attach(amqptest.Coordinator()), c.attach(amqptest.Sender("out"))
		c.attach(dynamic())
		c.attach(browser("q"))
		tx := c.declare(coordinator)
		count := strings.Repeat("+", round)
		c.accept(tx, c.expect(link, "a"+count, "b"+count, "c"+count[:min(round, 1)])[0]) // c is only prefetched
		await[*wire.Transfer](c)                                                         // the window closes in the middle of the last message
		c.sendOn(out, tx, amqptest.Text("x"))
		committed := c.declare(coordinator)
		c.sendOn(out, committed, amqptest.Text("x"))
		check(t, c.Discharge(coordinator, committed, false))
		c.part(wire.Transfer{Handle: out, ID: wire.Some(1 << 20), More: true}, []byte{0})
		c.write(&wire.End{})
		c.write(&wire.Begin{})
		await[*wire.Begin](c)
	}
	// An account reports its usage in steps of 4 KiB.
	if change := f.host.Memory.Stats().Used - before; max(change, -change) > 12<<10 {
		t.Errorf("the charged memory changed by %d bytes", change)
	}
}

// FuzzSession sends arbitrary frames on an open session. Afterward, no message may remain leased.
func FuzzSession(f *testing.F) {
	attach := func(handle uint32, a wire.Attach) []byte {
		a.Handle = handle
		return frames(&a)
	}
	transfer := func(t wire.Transfer, payload []byte) []byte {
		return new(wire.Encoder).Append(nil, wire.Frame{Body: &t, Payload: payload})
	}
	request := func(d wire.Descriptor, fields ...wire.Value) []byte {
		return transfer(wire.Transfer{Handle: 2, ID: wire.Some(9)}, amqptest.Described(wire.TypeValue, amqptest.Described(d, amqptest.List(fields...))))
	}
	tx := []byte{7: 2}
	receive := frames(&wire.Flow{Window: wire.Window{Incoming: 9}, Handle: wire.Some(1), Credit: wire.Some(2), Drain: true, Echo: true})
	start := slices.Concat(attach(0, amqptest.Sender("q")), attach(1, amqptest.Receiver("q")), transfer(wire.Transfer{ID: wire.Some(0)}, amqptest.Text("a")), receive)
	f.Add(slices.Concat(start, frames(&wire.Disposition{Receiver: true, State: wire.State{Outcome: wire.TypeRejected}}, &wire.Detach{Handle: 1}, &wire.End{}, &wire.Close{})))
	f.Add(slices.Concat(start, attach(2, amqptest.Coordinator()), request(wire.TypeDeclare),
		frames(&wire.Disposition{Receiver: true, Last: wire.Some(5), State: wire.State{Outcome: wire.TypeAccepted, Transaction: tx}}),
		transfer(wire.Transfer{ID: wire.Some(1), More: true, State: wire.State{Transaction: tx}}, amqptest.Text("b")), frames(&wire.Transfer{}),
		request(wire.TypeDischarge, wire.AppendBytes(nil, wire.CodeBinary, tx), wire.AppendBool(nil, false))))
	for _, a := range []wire.Attach{dynamic("temporary-topic"), browser("q"), filtered("topic://t", wire.TypeSelectorFilter, amqptest.String("a > 1"))} {
		f.Add(slices.Concat(attach(1, a), receive, attach(0, amqptest.Sender("")),
			transfer(wire.Transfer{ID: wire.Some(0), Settled: true}, amqptest.Text("a", properties(fieldTo, amqptest.String("/topic/t"))))))
	}
	panics := new(atomic.Int64)
	broker := newFixture(f, func(f *fixture, _ *amqp.Config) {
		f.host.Logger = slog.New(slog.NewTextHandler(panicCounter{panics}, nil))
	})
	listener := broker.servePipes()
	f.Fuzz(func(t *testing.T, input []byte) {
		conn := listener.Dial(t)
		connect(t, conn, amqptest.Options{})
		go func() { _, _ = io.Copy(io.Discard, conn) }()
		_, _ = conn.Write(input) // the broker may close the connection first
		_, _ = conn.Write([]byte(wire.EmptyFrame))
		_ = conn.Close()
		(&fixture{t: t}).eventually("the connection has ended and holds no message", func() bool {
			return broker.plugin.Connections() == 0 && broker.holds("q")[1] == 0
		})
		if panics.Load() > 0 {
			t.Fatal("the frontend recovered from a panic")
		}
	})
}

// panicCounter counts the log lines that report a panic.
type panicCounter struct{ n *atomic.Int64 }

func (c panicCounter) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("stack=")) {
		c.n.Add(1)
	}
	return len(line), nil
}
