package production

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/slowdisk"
)

const (
	memoryLimit       = 1 << 30
	storageCacheLimit = memoryLimit / 8
	fsyncDelay        = 2 * time.Millisecond
	roundTrip         = 2 * time.Millisecond // between two nodes
	metricsPort       = ":9326"

	bridgeConfig = `
bridge:
  site: plant
  remotes:
    - name: office
      urls: ["amqp://%s"]
      links: [{ name: state, direction: out, topic: "state/#" }]
`
)

// A cluster is the output of "broker init --cluster", with a bridge to a standalone broker.
type cluster struct {
	t        *testing.T
	dir      string
	nodes    []*node // two brokers and the witness
	office   *harness.Node
	tls      *tls.Config
	watchers sync.WaitGroup
	starts   int // how often a node has been started
}

type node struct {
	*harness.Node
	name, host, namespace, dir string
	disk                       slowdisk.Disk
	peakRSS                    atomic.Int64
}

// startCluster starts the cluster, and puts the generated credentials into the environment.
func startCluster(t *testing.T) *cluster {
	lan := harness.NewFreeLAN(t, 3)
	c := &cluster{t: t, dir: t.TempDir(), tls: &tls.Config{RootCAs: x509.NewCertPool(), ServerName: lan.Address(0)}}
	t.Logf("the logs of the nodes are in %s", t.ArtifactDir())
	t.Cleanup(c.watchers.Wait)
	c.office = harness.StartNode(t, harness.WithAllProtocols("--dev", "--data", t.TempDir(), "--amqp-listen", lan.ServerAddress()+":0")...)
	must(t, c.run("init", c.dir, "--cluster", "--nodes", lan.Address(0)+","+lan.Address(1)+","+lan.Address(2)))
	c.tls.RootCAs.AppendCertsFromPEM(readFile(t, c.dir, "ca.pem"))
	for _, file := range []string{"admin.env", "app.env"} {
		for _, m := range regexp.MustCompile(`export (\w+)='?([^'\n]*)`).FindAllStringSubmatch(string(readFile(t, c.dir, file)), -1) {
			t.Setenv(m[1], m[2])
		}
	}
	for i, name := range []string{"a", "b", "c"} {
		n := &node{name: name, host: lan.Address(i), namespace: lan.Names[i], dir: filepath.Join(c.dir, name)}
		n.disk.SetDelay(fsyncDelay)
		lan.SetLink(i, harness.Link{RTT: roundTrip / 2})
		c.nodes = append(c.nodes, n)
	}
	for _, n := range c.brokers() {
		config := fmt.Appendf(readFile(t, n.dir, "broker.yaml"), bridgeConfig, c.office.AMQP)
		must(t, os.WriteFile(filepath.Join(n.dir, "broker.yaml"), config, 0o600))
	}
	for _, n := range c.nodes {
		c.start(n)
	}
	must(t, c.awaitHealthy())
	return c
}

func (c *cluster) brokers() []*node { return c.nodes[:2] }

func (c *cluster) start(n *node) {
	log, err := os.OpenFile(filepath.Join(c.t.ArtifactDir(), n.name+".log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	must(c.t, err)
	process := harness.SpawnWith(c.t, func(cmd *exec.Cmd) error {
		cmd.Stdout, cmd.Stderr = log, log
		return errors.Join(n.disk.Start(cmd), log.Close())
	}, []string{
		"ip", "netns", "exec", n.namespace, os.Getenv(harness.BrokerVariable), "serve", "--config", filepath.Join(n.dir, "broker.yaml"),
		"--memory-limit", fmt.Sprint(memoryLimit>>20, "MiB"), "--metrics-listen", n.host + metricsPort,
	})
	n.Node = process
	c.starts++
	c.watchers.Go(func() { c.enforceMemoryLimit(n, process) })
}

// enforceMemoryLimit kills the process if its peak RSS exceeds the limit, as a container runtime would.
func (c *cluster) enforceMemoryLimit(n *node, process *harness.Node) {
	for {
		select {
		case <-process.Exited:
			return
		case <-time.After(100 * time.Millisecond):
		}
		usage, _ := harness.ProcessMemory(process.PID()) // fails while the process exits
		n.peakRSS.Store(max(n.peakRSS.Load(), usage.Peak))
		if usage.Peak > memoryLimit {
			c.t.Errorf("killing %s: its peak RSS of %d MiB exceeds the limit", n.name, usage.Peak>>20)
			process.Kill()
		}
	}
}

// awaitHealthy waits until all nodes are ready and the status lists no problem. A node that has exited fails the test, and
// is started again.
func (c *cluster) awaitHealthy() error {
	for _, n := range c.nodes {
		select {
		case <-n.Exited:
			c.t.Errorf("node %s has exited: %v", n.name, n.Err)
			c.start(n)
		default:
		}
	}
	return await(patience, func() error {
		for _, n := range c.nodes {
			if _, err := c.get("http://" + n.host + metricsPort + "/readyz"); err != nil {
				return err
			}
		}
		return c.run("cluster", "status")
	})
}

// roles waits for a primary. The week cannot continue without one.
func (c *cluster) roles() (primary, standby *node) {
	must(c.t, await(patience, func() (err error) {
		for i, n := range c.brokers() {
			if _, err = c.get("https://" + n.host + ":9335/primaryz"); err == nil {
				primary, standby = n, c.nodes[1-i]
				break
			}
		}
		return err
	}))
	return primary, standby
}

// run runs the broker command as the administrator. A command that asks for a new password gets that of the applications.
func (c *cluster) run(args ...string) error {
	ctx, cancel := context.WithTimeout(c.t.Context(), longPatience)
	defer cancel()
	cmd := exec.CommandContext(ctx, os.Getenv(harness.BrokerVariable), args...)
	cmd.Stdin = strings.NewReader(os.Getenv("APP_PASSWORD"))
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("broker %s: %w\n%s", strings.Join(args, " "), err, out)
	}
	return nil
}

// dial connects to the address's port on a random broker, as a load balancer without health checks would.
func (c *cluster) dial(ctx context.Context, network, address string) (net.Conn, error) {
	_, port, _ := strings.Cut(address, ":")
	dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: requestTimeout}, Config: c.tls}
	return dialer.DialContext(ctx, network, net.JoinHostPort(c.brokers()[rand.N(2)].host, port))
}

// get sends a request as the administrator, and returns an error unless the status is 200.
func (c *cluster) get(url string) ([]byte, error) {
	request, err := http.NewRequestWithContext(c.t.Context(), http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	request.SetBasicAuth(os.Getenv("BROKER_ADMIN_USER"), os.Getenv("BROKER_ADMIN_PASSWORD"))
	client := http.Client{Timeout: requestTimeout, Transport: &http.Transport{TLSClientConfig: c.tls, DisableKeepAlives: true}}
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("GET %s: %s: %s", url, response.Status, body)
	}
	return body, err
}

// footprint returns the sizes in MiB of each node's live heap and tables, by a description. The heap excludes the storage
// cache up to its limit, because that cache is empty in a new cluster and stays full once it has been used.
func (c *cluster) footprint() (map[string]int64, error) {
	sizes := map[string]int64{}
	for _, n := range c.nodes {
		heap, err := c.liveHeap(n)
		if err != nil {
			return nil, err
		}
		cache, err := c.storageCache(n)
		if err != nil {
			return nil, err
		}
		sizes["heap of "+n.name] = (heap - min(cache, storageCacheLimit)) >> 20
	}
	for _, n := range c.brokers() {
		var tables int64
		err := filepath.Walk(n.dir, func(path string, info fs.FileInfo, err error) error {
			if errors.Is(err, fs.ErrNotExist) {
				return nil // compacted during the walk
			}
			if ext := filepath.Ext(path); err == nil && (ext == ".sst" || ext == ".blob") {
				tables += info.Size()
			}
			return err
		})
		if err != nil {
			return nil, err
		}
		sizes["tables of "+n.name] = tables >> 20
	}
	return sizes, nil
}

// storageCache returns the size of the block cache and the memtables, which share one limit.
func (c *cluster) storageCache(n *node) (total int64, err error) {
	metrics, err := c.get("http://" + n.host + metricsPort + "/metrics")
	for _, m := range regexp.MustCompile(`(?m)^broker_store_(?:cache|memtable)_bytes (.+)`).FindAllSubmatch(metrics, -1) {
		size, err := strconv.ParseFloat(string(m[1]), 64)
		if err != nil {
			return 0, err
		}
		total += int64(size)
	}
	return total, err
}

// liveHeap returns the size of the heap after a garbage collection, and saves the profile. It sends the request from the
// node's namespace, because the admin listener without TLS is only on loopback.
func (c *cluster) liveHeap(n *node) (int64, error) {
	profile, err := exec.CommandContext(c.t.Context(), "ip", "netns", "exec", n.namespace,
		"curl", "--silent", "--show-error", "--fail", "--max-time", "60", "--noproxy", "*",
		"--user", os.ExpandEnv("$BROKER_ADMIN_USER:$BROKER_ADMIN_PASSWORD"), "http://127.0.0.1:9325/debug/pprof/heap?gc=1&debug=1").CombinedOutput()
	size := regexp.MustCompile(`# HeapAlloc = (\d+)`).FindSubmatch(profile)
	if err != nil || size == nil {
		return 0, fmt.Errorf("no heap profile of %s: %v: %.200s", n.name, err, profile)
	}
	must(c.t, os.WriteFile(filepath.Join(c.t.ArtifactDir(), n.name+".heap"), profile, 0o600))
	return strconv.ParseInt(string(size[1]), 10, 64)
}
