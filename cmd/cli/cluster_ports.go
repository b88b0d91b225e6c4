package cli

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	mathrand "math/rand/v2"
	"net"
	"os"
	"strconv"

	"github.com/go-json-experiment/json"
)

// demoSecretVariable sets the path of the shared cluster secret.
const demoSecretVariable = "BROKER_CLUSTER_SECRET_FILE"

// demoWitness is the name of the witness node.
const demoWitness = "w"

// Demo ports lie below the ephemeral range, so that an outgoing connection cannot take the port of a node
// that is down.
const (
	minDemoPort   = 20000
	maxDemoPort   = 32000
	demoPortTries = 1000
)

func demoNames() []string { return []string{"a", "b", demoWitness} }

// demoListeners are the listeners of a node, by the beginning of their flags.
func demoListeners(witness bool) []string {
	own := []string{"admin", "cluster", "gossip"}
	if witness {
		return own
	}
	return append(own, "sqs", "stomp", "stomp-ws", "mqtt", "mqtt-ws")
}

func loopbackAt(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }

// makeDemoSecret writes a random secret to path unless the file exists.
func makeDemoSecret(path string) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err != nil {
		return err
	}
	b := make([]byte, 32)
	_, err = rand.Read(b)
	if err == nil {
		_, err = fmt.Fprintln(f, hex.EncodeToString(b))
	}
	if e := f.Close(); err == nil {
		err = e
	}
	if err != nil {
		return errors.Join(fmt.Errorf("write secret: %w", err), os.Remove(path))
	}
	return nil
}

// demoPorts assigns a free port to each listener of each node and saves the result at path. It reuses the
// saved ports of a previous run if they are still free.
func demoPorts(path string) (map[string]map[string]int, error) {
	before := map[string]map[string]int{}
	b, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(b, &before)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the ports of the previous run: %w", err)
	}
	// Keep each port bound until all are assigned, to avoid duplicates.
	var held []io.Closer
	defer func() {
		for _, c := range held {
			_ = c.Close()
		}
	}()
	ports := map[string]map[string]int{}
	for _, node := range demoNames() {
		ports[node] = map[string]int{}
		for _, l := range demoListeners(node == demoWitness) {
			port, hold, err := freePort(before[node][l], l == "gossip")
			if err != nil {
				return nil, err
			}
			ports[node][l] = port
			held = append(held, hold...)
		}
	}
	return ports, writePorts(path, ports)
}

// freePort binds the loopback port want, or a random one if want is 0 or in use, and returns the port and its
// sockets. If udp is true, it binds UDP as well as TCP.
func freePort(want int, udp bool) (int, []io.Closer, error) {
	var last error
	for range demoPortTries {
		if want == 0 {
			want = minDemoPort + mathrand.IntN(maxDemoPort-minDemoPort)
		}
		hold, err := holdPort(want, udp)
		if err == nil {
			return want, hold, nil
		}
		want, last = 0, err
	}
	return 0, nil, fmt.Errorf("no port is free: %w", last)
}

func holdPort(port int, udp bool) ([]io.Closer, error) {
	var lc net.ListenConfig
	ln, err := lc.Listen(context.Background(), "tcp", loopbackAt(port))
	if err != nil || !udp {
		return []io.Closer{ln}, err
	}
	packets, err := lc.ListenPacket(context.Background(), "udp", loopbackAt(port))
	if err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	return []io.Closer{ln, packets}, nil
}
