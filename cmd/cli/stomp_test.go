package cli

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cmd/cli/internal/command"
)

func TestSTOMPReceiveAcknowledgesOnlyPrintedMessages(t *testing.T) {
	n, err := broker.Run(t.Context(), broker.WithFrontends("stomp"), broker.WithLogger(slog.New(slog.DiscardHandler)))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	bodies := strings.Repeat("binary\x00\xff\n", 50)
	expect := func(line string, out io.Writer, want int) {
		t.Helper()
		args := strings.Fields(line + " --admin stomp://" + n.Addr("stomp"))
		if got := run(t.Context(), args, command.Streams{In: strings.NewReader(bodies), Out: out, Err: t.Output()}); got != want {
			t.Fatalf("%s: exit code %d, want %d", line, got, want)
		}
	}
	expect("pub /queue/q --lines", io.Discard, command.ExitOK)
	_, broken := io.Pipe()
	_ = broken.Close()
	expect("receive q", broken, command.ExitError)
	expect("receive q --keep", broken, command.ExitError)
	var out strings.Builder
	expect("receive q --count 50 --timeout 10s --keep", &out, command.ExitOK)
	expect("receive q --count 50 --timeout 10s", &out, command.ExitOK)
	expect("receive q --all --timeout 1ms", &out, command.ExitOK)
	if out.String() != bodies+bodies {
		t.Errorf("got %q, want each body twice", &out)
	}
}

// fakeSTOMP starts a STOMP server that serves one connection at a time.
//
// resetAt lists, in order, the commands at which the server resets the connection. For example, with "ACK", "SUBSCRIBE"
// it resets at the first ACK and then at the next SUBSCRIBE.
//
// Each subscription gets one message. Its ID is "m" followed by the number of resets still to come.
func fakeSTOMP(t *testing.T, resetAt ...string) string {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ln.Close() })
	go func() {
		for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
			r, w := frame.NewReader(conn), frame.NewWriter(conn)
			for f, err := r.Read(); err == nil; f, err = r.Read() {
				response := frame.New(frame.RECEIPT, "receipt-id", f.Header.Get("receipt"))
				switch f.Command {
				case frame.CONNECT:
					response = frame.New(frame.CONNECTED, "version", "1.2")
				case frame.SUBSCRIBE:
					response = frame.New(frame.MESSAGE, "subscription", f.Header.Get("id"), "ack", "1", "message-id", fmt.Sprint("m", len(resetAt)))
				}
				if len(resetAt) > 0 && resetAt[0] == f.Command {
					resetAt = resetAt[1:]
					_ = conn.(*net.TCPConn).SetLinger(0)
					break
				}
				if w.Write(response) != nil {
					break
				}
			}
			_ = conn.Close()
		}
	}()
	return "stomp://" + ln.Addr().String()
}

func TestSTOMPPubFailsWithoutReceipt(t *testing.T) {
	address := fakeSTOMP(t, frame.SEND)
	if code := run(t.Context(), []string{"pub", "q", "x", "--admin", address}, command.Streams{Out: io.Discard, Err: t.Output()}); code != command.ExitCannotConnect {
		t.Errorf("exit code %d, want %d", code, command.ExitCannotConnect)
	}
}

func TestSTOMPReceiveReconnectsAndStopsOnInterrupt(t *testing.T) {
	address := fakeSTOMP(t, frame.SUBSCRIBE, frame.COMMIT, frame.CONNECT)
	ctx, stop := context.WithCancel(t.Context())
	out := &stopAt{word: "m0", stop: stop}
	code := run(ctx, []string{"receive", "q", "--all", "-o", "name", "--admin", address}, command.Streams{Out: out, Err: t.Output()})
	if code != command.ExitOK || out.text.String() != "m2\nm0\n" {
		t.Errorf("exit code %d, output %q; want 0 and a message from each subscription", code, &out.text)
	}
}

func TestSTOMPReceiveReportsLostFinalAcknowledgement(t *testing.T) {
	args := []string{"receive", "q", "--count", "1", "--admin", fakeSTOMP(t, frame.COMMIT)}
	if code := run(t.Context(), args, command.Streams{Out: io.Discard, Err: t.Output()}); code != command.ExitCannotConnect {
		t.Errorf("exit code %d, want %d", code, command.ExitCannotConnect)
	}
}
