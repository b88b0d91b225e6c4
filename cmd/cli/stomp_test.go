package cli

import (
	"context"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/leasemq/broker"
)

func TestSTOMPSubAcknowledgesOnlyPrintedMessages(t *testing.T) {
	n, err := broker.Run(t.Context(), broker.WithFrontends("stomp"), broker.WithLogger(slog.New(slog.DiscardHandler)))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	bodies := strings.Repeat("binary\x00\xff\n", 50)
	command := func(line string, out io.Writer, want int) {
		t.Helper()
		args := strings.Fields(line + " --admin stomp://" + n.Addr("stomp"))
		if got := run(t.Context(), args, streams{strings.NewReader(bodies), out, t.Output()}); got != want {
			t.Fatalf("%s: exit code %d, want %d", line, got, want)
		}
	}
	command("pub /queue/q --lines", io.Discard, exitOK)
	_, broken := io.Pipe()
	_ = broken.Close()
	command("sub q", broken, exitError)
	command("sub q --keep", broken, exitError)
	var out strings.Builder
	command("sub q --count 50 --wait 10s --keep", &out, exitOK)
	command("sub q --count 50 --wait 10s", &out, exitOK)
	command("sub q --wait 1ms", &out, exitOK)
	if out.String() != bodies+bodies {
		t.Errorf("got %q, want each body twice", &out)
	}
}

// fakeSTOMP serves connections one at a time. It completes each handshake, then writes the response that
// respond returns for each frame, and disconnects if that is nil.
func fakeSTOMP(t *testing.T, respond func(*frame.Frame) *frame.Frame) string {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ln.Close() })
	go func() {
		for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
			r, w := frame.NewReader(conn), frame.NewWriter(conn)
			for f, err := r.Read(); err == nil; f, err = r.Read() {
				response := frame.New(frame.CONNECTED, "version", "1.2")
				if f.Command != frame.CONNECT {
					response = respond(f)
				}
				if response == nil || w.Write(response) != nil {
					break
				}
			}
			_ = conn.Close()
		}
	}()
	return "stomp://" + ln.Addr().String()
}

func TestSTOMPPubFailsWithoutReceipt(t *testing.T) {
	address := fakeSTOMP(t, func(*frame.Frame) *frame.Frame { return nil })
	if code := run(t.Context(), []string{"pub", "q", "x", "--admin", address}, streams{out: io.Discard, err: t.Output()}); code != exitCannotConnect {
		t.Errorf("exit code %d, want %d", code, exitCannotConnect)
	}
}

func TestSTOMPSubReconnectsAndStopsOnInterrupt(t *testing.T) {
	frames := 0
	address := fakeSTOMP(t, func(f *frame.Frame) *frame.Frame {
		if f.Command != frame.SUBSCRIBE {
			return frame.New(frame.RECEIPT, "receipt-id", f.Header.Get("receipt"))
		}
		if frames++; frames == 1 {
			return nil
		}
		return frame.New(frame.MESSAGE, "subscription", f.Header.Get("id"), "ack", "1", "message-id", "m1")
	})
	ctx, stop := context.WithCancel(t.Context())
	out := &stopAt{word: "m1", stop: stop}
	code := run(ctx, []string{"sub", "q", "-o", "name", "--admin", address}, streams{out: out, err: t.Output()})
	if code != exitOK || out.text.String() != "m1\n" {
		t.Errorf("exit code %d, output %q; want 0 and m1", code, &out.text)
	}
}

func TestSTOMPCallTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		socket, _ := net.Pipe()
		err := (&stompConn{socket: socket}).call(t.Context(), func() error {
			_, err := socket.Read(make([]byte, 1))
			return err
		})
		if !hasExitCode(err, exitCannotConnect) {
			t.Errorf("got %v, want a connection error", err)
		}
	})
}
