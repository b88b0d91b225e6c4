package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/leasemq/broker/e2e/servers"
)

const freePort = "127.0.0.1:0"

// spawnBroker starts a broker that runs one frontend and uses free loopback ports. With --cluster, it starts a cluster
// that runs all frontends. It returns once the broker is listening.
func spawnBroker(ctx context.Context, o *options) (*servers.Server, error) {
	dir, err := os.MkdirTemp("", "broker-ports-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	portsFile := filepath.Join(dir, "ports.json")
	if o.Cluster {
		return spawnCluster(ctx, o, portsFile)
	}
	args := []string{
		"serve", "--frontends", o.Protocol, "--" + o.Protocol + "-listen", freePort, "--admin-listen", freePort,
		"--sync", o.Sync, "--log-level", "warn", "--ports-file", portsFile,
	}
	if o.Protocol == "stomp" || o.Protocol == "mqtt" {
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
	if o.Secure {
		flags, err := secureBroker(o, dir)
		if err != nil {
			return nil, err
		}
		args = append(args, flags...)
	}
	var ports map[string]any
	s, err := startBroker(ctx, o, append(args, o.brokerArgs...), portsFile, &ports)
	if err != nil {
		return nil, err
	}
	listener := o.Protocol
	if o.Secure {
		listener += "_tls"
	}
	s.Addresses[o.Protocol], _ = ports[listener].(string)
	s.Addresses["admin"], _ = ports["admin"].(string)
	return s, nil
}

// spawnOnPostgreSQL is like spawnBroker, for a single broker on its own PostgreSQL server. It returns once the broker is
// ready.
func spawnOnPostgreSQL(ctx context.Context, o *options) (*servers.Server, error) {
	return servers.OnPostgreSQL(ctx, o.data, func(address string) (*servers.Server, error) {
		o.brokerArgs = append(o.brokerArgs, "--cluster-database-url", "postgres://leasemq@"+address+"/leasemq")
		s, err := spawnBroker(ctx, o)
		if err != nil {
			return nil, err
		}
		s.Version = brokerVersion(ctx, o)
		return s, s.Await(ctx, func() bool {
			return exec.CommandContext(ctx, brokerBinary(o), "health", "--admin", "http://"+s.Addresses["admin"]).Run() == nil
		})
	})
}

// startBroker runs the broker binary, waits until it has written portsFile, and decodes that file into ports.
func startBroker(ctx context.Context, o *options, args []string, portsFile string, ports any) (*servers.Server, error) {
	cmd := exec.Command(brokerBinary(o), args...)
	cmd.Env = append(os.Environ(), o.brokerEnv...)
	s, err := servers.Start(cmd)
	if err != nil {
		return nil, fmt.Errorf("start broker (choose the binary with --broker): %w", err)
	}
	return s, s.Await(ctx, func() bool {
		text, err := os.ReadFile(portsFile)
		return err == nil && json.Unmarshal(text, ports) == nil
	})
}

// spawnCluster starts two brokers and a witness. The result has the primary's addresses and the process IDs of all nodes.
func spawnCluster(ctx context.Context, o *options, portsFile string) (*servers.Server, error) {
	var nodes []struct {
		Role, SQS, STOMP, MQTT, OpenWire, AMQP string
		PID                                    int
	}
	args := []string{"cluster", "demo", "--data", o.data, "--ports-file", portsFile}
	s, err := startBroker(ctx, o, args, portsFile, &nodes)
	if err != nil {
		return nil, err
	}
	s.PIDs = nil // omit the demo command itself
	for _, n := range nodes {
		s.PIDs = append(s.PIDs, n.PID)
		if n.Role == "primary" {
			s.Addresses = map[string]string{
				"sqs": n.SQS, "stomp": n.STOMP, "mqtt": n.MQTT, "openwire": n.OpenWire, "amqp": n.AMQP,
			}
		}
	}
	return s, nil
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

// brokerVersion returns the version of the broker binary, or "" if it does not print one.
func brokerVersion(ctx context.Context, o *options) (version string) {
	text, _ := exec.CommandContext(ctx, brokerBinary(o), "version").Output()
	_, _ = fmt.Sscanf(string(text), "broker %s", &version)
	return version
}
