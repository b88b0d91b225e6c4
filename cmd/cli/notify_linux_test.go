package cli

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/cmd/cli/internal/command"
)

// notifySocket receives notifications in the way that systemd does.
type notifySocket struct {
	t    *testing.T
	conn *net.UnixConn
}

func listenForNotifications(t *testing.T) notifySocket {
	name := fmt.Sprintf("@leasemq-%d-%s", os.Getpid(), t.Name())
	conn, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: name})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	t.Setenv("NOTIFY_SOCKET", name)
	return notifySocket{t, conn}
}

// expect requires the whole next notification to match pattern, and returns the submatches.
func (s notifySocket) expect(pattern string) []string {
	s.t.Helper()
	b := make([]byte, 4096)
	_ = s.conn.SetReadDeadline(time.Now().Add(time.Minute))
	n, err := s.conn.Read(b)
	match := regexp.MustCompile("^" + pattern + "$").FindStringSubmatch(string(b[:n]))
	if match == nil {
		s.t.Fatalf("got the notification %q (error: %v), want %q", b[:n], err, pattern)
	}
	return match
}

// serveInBackground runs 'broker serve' with only the SQS frontend. The returned function stops the node.
func serveInBackground(t *testing.T, args ...string) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var log strings.Builder
	r, w := io.Pipe()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_, _ = io.Copy(&log, r)
	}()
	code := 0
	go func() {
		args = append([]string{"serve", "--frontends", "sqs", "--set", "sqs.listen=:0", "--set", "admin.listen=:0"}, args...)
		code = run(ctx, args, command.Streams{In: strings.NewReader(""), Out: io.Discard, Err: w}, broker.Standard()...)
		_ = w.Close()
	}()
	t.Cleanup(func() {
		<-ended
		if code != 0 {
			t.Errorf("broker exited with code %d:\n%s", code, &log)
		}
	})
	return cancel
}

func monotonicMicroseconds(t *testing.T) int64 {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &now); err != nil {
		t.Fatal(err)
	}
	return now.Nano() / 1000
}

func TestSystemdIsNotifiedOfStartReloadAndStop(t *testing.T) {
	systemd := listenForNotifications(t)
	file := filepath.Join(t.TempDir(), "broker.yaml")
	if err := os.WriteFile(file, []byte("{}"), 0o600); err != nil {
		t.Fatal(err)
	}
	stop := serveInBackground(t, "--memory", "--config", file)
	systemd.expect("STATUS=Opening the store")
	systemd.expect("STATUS=Running\nREADY=1")
	for _, c := range []struct{ config, status string }{
		{"no_such_key: 1", "Running; the last configuration reload failed, see the log"},
		{"sqs: {region: eu-west-1}", "Running; restart to apply sqs.region"},
		{"{}", "Running"},
	} {
		if err := os.WriteFile(file, []byte(c.config), 0o600); err != nil {
			t.Fatal(err)
		}
		before := monotonicMicroseconds(t)
		if err := syscall.Kill(os.Getpid(), syscall.SIGHUP); err != nil {
			t.Fatal(err)
		}
		// With Type=notify-reload, systemd ignores a notification whose timestamp is older than the signal.
		match := systemd.expect(`STATUS=Reloading the configuration\nRELOADING=1\nMONOTONIC_USEC=(\d+)`)
		if at, _ := strconv.ParseInt(match[1], 10, 64); at < before || at > monotonicMicroseconds(t) {
			t.Errorf("MONOTONIC_USEC is %d, want a time between the signal (%d) and now", at, before)
		}
		systemd.expect("STATUS=" + c.status + "\nREADY=1")
	}
	stop()
	systemd.expect("STATUS=Shutting down\nSTOPPING=1")
}

func TestClusterNodeIsReadyForSystemdWithoutItsPeers(t *testing.T) {
	systemd := listenForNotifications(t)
	addrs := clustertest.FreeAddresses(t, 4)
	stop := serveInBackground(t, "--data", t.TempDir(), "--node", "a",
		"--gossip-listen", addrs[0], "--join", strings.Join(addrs[:3], ","), "--cluster-relay-listen=:0", "--cluster-listen", addrs[3])
	systemd.expect("STATUS=Opening the store")
	systemd.expect("STATUS=Running as cluster node a .*\nREADY=1")
	stop()
	systemd.expect("STATUS=Shutting down\nSTOPPING=1")
}
