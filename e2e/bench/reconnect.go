package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/plugins/passwd"
)

// reconnectStorm measures how long MQTT devices need to log in to a broker that has just started.
type reconnectStorm struct {
	options
	devices        int
	timeout, retry time.Duration

	attempts, connected, displaced atomic.Int64
}

// reconnectCommand returns the "reconnect" command. The exitCode argument points to the code with which the process
// exits if the command fails. It starts as exitUsage. Once the flags are known to be valid, the command changes it to
// exitError, so that a later failure is not reported as a usage error.
func reconnectCommand(ctx context.Context, exitCode *int) *cobra.Command {
	s := &reconnectStorm{options: options{Protocol: "mqtt", Sync: "commit", Destinations: 1, prefix: "storm"}}
	cmd := &cobra.Command{
		Use:   "reconnect",
		Short: "Measure how fast MQTT devices log in after a restart",
		Long: "Start a broker and connect all devices at once, each with its own password and a persistent session.\n" +
			"The time is compared with hashing the passwords on all CPUs. The run fails if a connection is displaced.",
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if s.devices < 1 || s.devices > passwd.MaxUsers || s.timeout <= 0 || s.retry <= 0 {
				return fmt.Errorf("--devices must be 1 to %d, and --timeout and --retry must be positive",
					passwd.MaxUsers)
			}
			*exitCode = exitError
			return s.run(ctx, cmd.OutOrStdout())
		},
	}
	f := cmd.Flags()
	f.IntVar(&s.devices, "devices", 2000, "number of devices")
	f.DurationVar(&s.timeout, "timeout", 10*time.Second, "time after which a device abandons a login")
	f.DurationVar(&s.retry, "retry", time.Second, "time that a device waits before it tries again")
	f.StringVar(&s.broker, "broker", "", "`BINARY` to start (default: broker, next to this program or in PATH)")
	return cmd
}

func (s *reconnectStorm) run(ctx context.Context, out io.Writer) (err error) {
	dir, err := os.MkdirTemp("", "broker-bench-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	users := filepath.Join(dir, "users")
	start := time.Now()
	if err := s.writeUsers(ctx, users); err != nil {
		return err
	}
	// Time the hashing to get a baseline for the broker's login time. Verifying a password takes about as long as
	// hashing it.
	hashing := time.Since(start)
	s.data = filepath.Join(dir, "data")
	s.brokerArgs = []string{"--users-file", users}
	b, err := spawnBroker(ctx, &s.options)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.Stop()) }()
	s.address = b.Addresses["mqtt"]

	var devices sync.WaitGroup
	defer devices.Wait()
	ctx, cancel := context.WithTimeout(ctx, time.Minute+5*hashing)
	defer cancel()
	start = time.Now()
	for i := range s.devices {
		devices.Go(func() {
			for ctx.Err() == nil && !s.connect(ctx, i) {
				_ = wait.Sleep(ctx, s.retry)
			}
		})
	}
	for s.connected.Load() < int64(s.devices) {
		if err := wait.Sleep(ctx, pollInterval); err != nil {
			return fmt.Errorf("only %d of %d devices connected: %w", s.connected.Load(), s.devices, err)
		}
	}
	elapsed := time.Since(start)
	// Keep watching for one more retry interval. A device that timed out may have logged in again on a new connection.
	// If the broker then completes the device's old login, it closes the new connection, which s.displaced counts.
	err = wait.Sleep(ctx, s.retry)
	fmt.Fprintf(out,
		"devices    %d\nattempts   %d\nhashing    %.2f s\nreconnect  %.2f s\nratio      %.2f\ndisplaced  %d\n",
		s.devices, s.attempts.Load(), hashing.Seconds(), elapsed.Seconds(),
		elapsed.Seconds()/hashing.Seconds(), s.displaced.Load())
	if s.displaced.Load() > 0 {
		return errors.New("the broker disconnected devices that had already logged in")
	}
	return err
}

// writeUsers writes a password file in which each device's number is both its user name and its password.
func (s *reconnectStorm) writeUsers(ctx context.Context, path string) error {
	var group errgroup.Group
	group.SetLimit(runtime.GOMAXPROCS(0))
	lines := make([]string, s.devices)
	for i := 0; i < s.devices && ctx.Err() == nil; i++ {
		group.Go(func() (err error) {
			lines[i], err = passwd.Line(strconv.Itoa(i), strconv.Itoa(i))
			return err
		})
	}
	if err := errors.Join(group.Wait(), ctx.Err()); err != nil {
		return err
	}
	return os.WriteFile(path, []byte(strings.Join(lines, "\n")), 0o600)
}

// connect makes one login attempt. After a successful login, it blocks until the connection ends and then returns true.
// After a failed login, it returns false.
func (s *reconnectStorm) connect(ctx context.Context, device int) bool {
	ctx, hangUp := context.WithCancel(ctx)
	defer hangUp()
	s.attempts.Add(1)
	timeout := time.AfterFunc(s.timeout, hangUp)
	d := mqttDriver{o: &s.options, Version: "5", username: strconv.Itoa(device), password: strconv.Itoa(device)}
	c, err := d.dial(ctx, "d", device, true)
	if !timeout.Stop() || err != nil || c.conn.SetDeadline(time.Time{}) != nil {
		return false
	}
	s.connected.Add(1)
	_, _ = io.Copy(io.Discard, c.conn)
	if ctx.Err() == nil {
		s.displaced.Add(1)
	}
	return true
}
