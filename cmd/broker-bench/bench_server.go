package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/bench"
)

// Bounds of a server that is started for a run.
const (
	maxSpawnStart = 30 * time.Second
	maxSpawnStop  = 10 * time.Second
	spawnPoll     = time.Millisecond
)

// syncCommit is the --sync of a broker that fsyncs before it answers.
const syncCommit = "commit"

// benchServerFlags say what server to start for a run.
type benchServerFlags struct {
	wire   string // stomp or mqtt, instead of SQS; with spawn alone
	spawn  bool
	data   string
	memory bool
	sync   string
	key    bench.Keys // that requests must be signed with; no id: none
}

func (f *benchServerFlags) add(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.BoolVar(&f.spawn, "spawn", false, "start the broker as a process of its own, and measure its CPU time apart")
	flags.StringVar(&f.data, "data", "", "`DIR` of the broker's data; default: a new one under the temporary directory, removed at the end")
	flags.BoolVar(&f.memory, "memory", false, "the broker keeps everything in memory")
	flags.StringVar(&f.sync, "sync", syncCommit, "commit, interval or never")
	cmd.MarkFlagsMutuallyExclusive("data", "memory")
}

// addSpawn adds the flags of a command that has a target, or with --spawn a broker
// of its own.
func (f *benchServerFlags) addSpawn(cmd *cobra.Command) {
	f.add(cmd)
	for _, name := range []string{"target", "pid"} {
		cmd.MarkFlagsMutuallyExclusive(name, "spawn")
	}
}

// checkSpawn refuses flags that are of no use with a target.
func (f *benchServerFlags) checkSpawn(cmd *cobra.Command) error {
	for _, name := range []string{"data", "memory", "sync"} {
		if cmd.Flags().Changed(name) && !f.spawn {
			return failf(exitUsage, "--%s is for the broker that --spawn starts", name)
		}
	}
	return nil
}

// against runs against the target, or against the broker that it starts.
func (f *benchServerFlags) against(ctx context.Context, target *string, pid *int, run func() (*bench.Result, error)) (*bench.Result, error) {
	if !f.spawn {
		return run()
	}
	server, err := f.start(ctx)
	if err != nil {
		return nil, err
	}
	*target, *pid = server.address, server.pid
	res, err := run()
	if err := errors.Join(err, server.stop()); err != nil {
		return nil, err
	}
	return res, nil
}

// benchServer is a server that a run drives.
type benchServer struct {
	address string // host:port
	pid     int    // 0: this process, or unknown
	start   *bench.StartReport
	stop    func() error
}

// then has a stop of the server end with f.
func (s *benchServer) then(f func() error) *benchServer {
	stop := s.stop
	s.stop = func() error { return errors.Join(stop(), f()) }
	return s
}

// start starts the broker that the flags ask for.
func (f *benchServerFlags) start(ctx context.Context) (*benchServer, error) {
	return f.startIn(!f.memory, func(dir string) (*benchServer, error) {
		return f.startChild(ctx, dir)
	})
}

// startIn has start start a server, with a directory if it stores something, which goes
// with it.
func (f *benchServerFlags) startIn(stores bool, start func(dir string) (*benchServer, error)) (*benchServer, error) {
	dir, remove := "", func() error { return nil }
	if stores {
		var err error
		if dir, remove, err = benchDir(f.data); err != nil {
			return nil, err
		}
	}
	s, err := start(dir)
	if err != nil {
		return nil, errors.Join(err, remove())
	}
	return s.then(remove), nil
}

// startChild starts this program as a broker.
func (f *benchServerFlags) startChild(ctx context.Context, dir string) (*benchServer, error) {
	args := []string{"serve", "--admin-listen", "127.0.0.1:0", "--sync", f.sync, "--log-level", "warn"}
	health := "/health"
	if f.wire != "" {
		args = append(args, "--frontends", f.wire, "--"+f.wire+"-listen", "127.0.0.1:0", "--"+f.wire+"-ws-listen", "127.0.0.1:0")
		health = ""
	} else {
		args = append(args, "--frontends", "sqs", "--sqs-listen", "127.0.0.1:0")
	}
	if f.memory {
		args = append(args, "--memory")
	} else {
		args = append(args, "--data", dir)
	}
	var env []string
	if f.key.ID != "" {
		// JSON is YAML in one line; the command line is for everyone to see.
		text, err := json.Marshal([]map[string]string{{"id": f.key.ID, "secret": string(f.key.Secret)}})
		if err != nil {
			return nil, err
		}
		env = []string{"BROKER_SQS_ACCESS_KEYS=" + string(text)}
	}
	return spawnServer(ctx, args, env, health)
}

// spawnServer starts this program with args, --ports-file and env besides its
// own environment, and waits until health, if given, is answered.
func spawnServer(ctx context.Context, args, env []string, health string) (*benchServer, error) {
	exe, err := exec.LookPath(cmp.Or(os.Getenv("LEASEMQ_BROKER"), "broker"))
	if err != nil {
		return nil, err
	}
	tmp, err := os.MkdirTemp("", "broker-ports-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(tmp)
	ports := filepath.Join(tmp, "ports.json")
	var stderr bytes.Buffer
	cmd := exec.CommandContext(context.WithoutCancel(ctx), exe, append(args, "--ports-file", ports)...)
	cmd.Stderr = &stderr
	cmd.Env = append(os.Environ(), env...)
	began := time.Now()
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	s := &benchServer{pid: cmd.Process.Pid, stop: func() error { return stopChild(cmd.Process, exited, &stderr) }}
	ctx, cancel := context.WithTimeout(ctx, maxSpawnStart)
	defer cancel()
	if s.address, err = awaitPorts(ctx, ports, exited, &stderr); err != nil {
		return nil, errors.Join(err, cmd.Process.Kill())
	}
	if health != "" {
		if err := askOnce(ctx, s.address, health); err != nil {
			return nil, errors.Join(err, s.stop())
		}
		s.start = &bench.StartReport{FirstAnswer: float64(time.Since(began).Microseconds()) / 1e3}
		s.start.Memory, _ = bench.ProcessMemory(s.pid)
	}
	return s, nil
}

// awaitPorts waits for the ports file, which is written whole.
func awaitPorts(ctx context.Context, file string, exited <-chan error, stderr *bytes.Buffer) (address string, err error) {
	tick := time.NewTicker(spawnPoll)
	defer tick.Stop()
	for {
		if b, err := os.ReadFile(file); err == nil {
			var ports struct{ SQS, STOMP, MQTT string }
			if err = json.Unmarshal(b, &ports); err == nil {
				address = cmp.Or(ports.SQS, ports.STOMP, ports.MQTT)
			}
			if address == "" {
				err = fmt.Errorf("ports file %q names no listener", b)
			}
			return address, err
		}
		select {
		case <-tick.C:
		case err := <-exited:
			return "", fmt.Errorf("the server ended by itself: %w: %s", err, bytes.TrimSpace(stderr.Bytes()))
		case <-ctx.Done():
			return "", fmt.Errorf("the server did not start: %w", ctx.Err())
		}
	}
}

// askOnce makes one request and wants status 200.
func askOnce(ctx context.Context, addr, path string) error {
	conn, err := bench.Dial(ctx, addr, maxSpawnStart)
	if err != nil {
		return err
	}
	defer conn.Close()
	a, err := conn.Do(fmt.Appendf(nil, "GET %s HTTP/1.1\r\nHost: %s\r\n\r\n", path, addr))
	if err == nil && a.Status != 200 {
		err = fmt.Errorf("status %d", a.Status)
	}
	if err != nil {
		return fmt.Errorf("GET %s%s: %w", addr, path, err)
	}
	return nil
}

// stopChild asks for an orderly end, and kills the process if that takes too
// long.
func stopChild(p *os.Process, exited <-chan error, stderr *bytes.Buffer) error {
	if err := p.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return errors.Join(err, p.Kill())
	}
	select {
	case err := <-exited:
		if err != nil {
			return fmt.Errorf("the server ended with %w: %s", err, bytes.TrimSpace(stderr.Bytes()))
		}
		return nil
	case <-time.After(maxSpawnStop):
		return errors.Join(fmt.Errorf("the server did not end within %v of SIGTERM", maxSpawnStop), p.Kill())
	}
}
