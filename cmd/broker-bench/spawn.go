package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

// brokerProcess is a broker started for one run.
type brokerProcess struct {
	cmd     *exec.Cmd
	address string // The host:port of the benchmarked frontend.
	stderr  bytes.Buffer
	exited  chan error
}

// spawnBroker starts a broker that runs one frontend and uses free loopback ports. It returns once the broker is
// listening.
func spawnBroker(ctx context.Context, o *options) (*brokerProcess, error) {
	dir, err := os.MkdirTemp("", "broker-ports-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	const freePort = "127.0.0.1:0"
	portsFile := filepath.Join(dir, "ports.json")
	args := []string{
		"serve", "--frontends", o.Protocol, "--" + o.Protocol + "-listen", freePort, "--admin-listen", freePort,
		"--sync", o.Sync, "--log-level", "warn", "--ports-file", portsFile,
	}
	if o.Protocol != "sqs" {
		args = append(args, "--"+o.Protocol+"-ws-listen", freePort)
	}
	if o.Restricted {
		acl := filepath.Join(dir, "acl")
		if err := os.WriteFile(acl, benchmarkACL(o), 0o600); err != nil {
			return nil, err
		}
		args = append(args, "--acl-file", acl)
		for _, name := range []string{"connections", "queues", "subscriptions", "retained-size", "publish-rate"} {
			args = append(args, "--quotas-"+name, "1000000000") // so high that the quota is checked but never reached
		}
	}
	if o.Memory {
		args = append(args, "--memory")
	} else {
		args = append(args, "--data", o.data)
	}
	b := &brokerProcess{cmd: exec.Command(brokerBinary(o), append(args, o.brokerArgs...)...), exited: make(chan error, 1)}
	b.cmd.Stderr, b.cmd.Env = &b.stderr, append(os.Environ(), o.brokerEnv...)
	if err := b.cmd.Start(); err != nil {
		return nil, fmt.Errorf("start broker (choose the binary with --broker): %w", err)
	}
	go func() { b.exited <- b.cmd.Wait() }()

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	for len(b.exited) == 0 && sleep(ctx, pollInterval) == nil {
		var ports map[string]any
		if text, err := os.ReadFile(portsFile); err == nil && json.Unmarshal(text, &ports) == nil {
			b.address, _ = ports[o.Protocol].(string)
			return b, nil
		}
	}
	return nil, errors.Join(errors.New("broker did not start"), ctx.Err(), b.stop())
}

// benchmarkACL returns an ACL that allows the benchmark's operations. It starts with several unrelated rules, so that
// the measurement includes the cost of skipping them.
func benchmarkACL(o *options) []byte {
	acl := []byte("user *\ntopic deny secret/#\nqueue deny secret-*\n")
	for i := range 4 {
		acl = fmt.Appendf(acl, "topic readwrite app%d/+/events/#\nqueue all app%d-*\n", i, i)
	}
	return fmt.Appendf(acl, "topic readwrite #\nqueue all %s*\n", o.prefix)
}

func brokerBinary(o *options) string {
	if o.broker != "" {
		return o.broker
	}
	if self, err := os.Executable(); err == nil {
		if path, err := exec.LookPath(filepath.Join(filepath.Dir(self), "broker")); err == nil {
			return path
		}
	}
	return "broker"
}

// stop shuts the broker down, and kills it if that takes too long. It returns an error unless the broker exits cleanly.
func (b *brokerProcess) stop() error {
	kill := time.AfterFunc(requestTimeout, func() { _ = b.cmd.Process.Kill() })
	defer kill.Stop()
	if b.cmd.Process.Signal(syscall.SIGTERM) != nil {
		kill.Reset(0)
	}
	if err := <-b.exited; err != nil {
		return fmt.Errorf("broker failed: %w: %s", err, bytes.TrimSpace(b.stderr.Bytes()))
	}
	return nil
}
