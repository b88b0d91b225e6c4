package servers

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// RabbitMQ starts a cluster of n nodes of the given rabbitmq-server program, with their data in dir. The first node serves
// "stomp" and "amqp" to the user "guest", whose password is also "guest". The path of program must be absolute. If its
// directory contains Erlang, that Erlang is used.
func RabbitMQ(ctx context.Context, dir, program string, n int, erlangFlags ...string) (_ *Server, err error) {
	ports, err := freePorts(1 + 3*n)
	if err != nil {
		return nil, err
	}
	mapperPort := ports[0]
	stompPorts := ports[1 : 1+n]
	amqpPorts := ports[1+n : 1+2*n]
	nodePorts := ports[1+2*n:]
	bin := filepath.Dir(program)
	env := append(os.Environ(), "PATH="+bin+string(filepath.ListSeparator)+os.Getenv("PATH"),
		"ERL_EPMD_ADDRESS=127.0.0.1", fmt.Sprint("ERL_EPMD_PORT=", mapperPort), "ERL_CRASH_DUMP_SECONDS=0",
		"HOME="+dir, "RABBITMQ_MNESIA_BASE="+dir, "RABBITMQ_LOG_BASE="+dir, "RABBITMQ_CONF_ENV_FILE="+dir+"/none",
		"RABBITMQ_CONFIG_FILE="+dir+"/rabbitmq.conf", "RABBITMQ_ENABLED_PLUGINS_FILE="+dir+"/plugins",
		"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS=-kernel inet_dist_use_interface {127,0,0,1} "+
			strings.Join(erlangFlags, " "),
		// Makes the script exec Erlang instead of forking it, so that Kill reaches Erlang.
		"RUNNING_UNDER_SYSTEMD=true",
	)
	// RabbitMQ needs epmd, the Erlang port mapper. Start epmd explicitly, because otherwise Erlang would start an epmd
	// process that keeps running after the server exits.
	epmd := exec.Command("/bin/sh", "-c", "exec epmd") // The shell searches the PATH in env.
	epmd.Env = env
	last, err := startListening(ctx, epmd, "epmd", mapperPort)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			last.Kill()
		}
	}()
	// The nodes start one after the other, and each joins the first node before it opens its listener.
	const firstNode = "node0@localhost"
	var pids []int
	for i := range n {
		config := fmt.Appendf(nil, "listeners.tcp.1 = 127.0.0.1:%d\nstomp.listeners.tcp.1 = 127.0.0.1:%d\n",
			amqpPorts[i], stompPorts[i])
		if i > 0 {
			config = fmt.Appendf(config, "cluster_formation.peer_discovery_backend = classic_config\n"+
				"cluster_formation.classic_config.nodes.1 = %s\n"+
				"cluster_formation.classic_config.nodes.2 = node%d@localhost\n", firstNode, i)
		}
		if err := errors.Join(
			os.WriteFile(filepath.Join(dir, "plugins"), []byte("[rabbitmq_stomp].\n"), 0o600),
			os.WriteFile(filepath.Join(dir, "rabbitmq.conf"), config, 0o600),
		); err != nil {
			return nil, err
		}
		cmd := exec.Command(program)
		cmd.Env = append(slices.Clip(env), fmt.Sprintf("RABBITMQ_NODENAME=node%d@localhost", i),
			fmt.Sprint("RABBITMQ_DIST_PORT=", nodePorts[i]))
		node, err := startSTOMP(ctx, cmd, stompPorts[i])
		if err != nil {
			return nil, err
		}
		node.helper = last
		last = node
		pids = append(pids, node.PIDs...)
	}
	if n > 1 { // A node that fails to join runs on its own, which would leave the queues without replicas.
		check := exec.CommandContext(ctx, filepath.Join(bin, "rabbitmqctl"), "--node", firstNode,
			"--timeout", "30", "await_online_nodes", fmt.Sprint(n))
		check.Env = env
		if output, err := check.CombinedOutput(); err != nil {
			return nil, fmt.Errorf("the nodes did not form a cluster: %w: %s", err, output)
		}
	}
	last.PIDs = pids
	last.Addresses["stomp"] = fmt.Sprint("127.0.0.1:", stompPorts[0])
	last.Addresses["amqp"] = fmt.Sprint("127.0.0.1:", amqpPorts[0])
	return last, last.AwaitListener(ctx, "amqp")
}
