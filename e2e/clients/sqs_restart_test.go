package clients

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// interruptible is an SQS endpoint whose broker can be restarted or replaced while a client runs.
type interruptible struct {
	env       []string // for the client
	interrupt func()
}

// run runs a client. When the client prints the line "interrupt", run interrupts the broker and responds with a line.
func (e interruptible) run(t *testing.T, name string, args ...string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	var log harness.LogBuffer
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Env = e.env
	cmd.Stderr = &log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) } // includes the client's workers
	stdin, err := cmd.StdinPipe()
	noError(t, err)
	stdout, err := cmd.StdoutPipe()
	noError(t, err)
	noError(t, cmd.Start())

	interrupted := false
	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		fmt.Fprintln(&log, lines.Text())
		if lines.Text() == "interrupt" {
			e.interrupt()
			interrupted = true
			fmt.Fprintln(stdin)
		}
	}
	err = cmd.Wait()
	t.Log(log.String())
	noError(t, err)
	if !interrupted {
		t.Error("the client did not ask for an interruption")
	}
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// startRestartable starts a broker whose interruption is a restart, as in an upgrade.
func startRestartable(t *testing.T, args ...string) interruptible {
	t.Helper()
	args = append(args, "--data", t.TempDir(), "--sqs-listen", clustertest.FreeAddresses(t, 1)[0])
	n := harness.StartNode(t, args...)
	return interruptible{env: harness.ClientEnv(n), interrupt: func() {
		n.Stop()
		time.Sleep(5 * time.Second) // the outage, which outlasts the SDKs' retries of a poll
		n = harness.StartNode(t, args...)
	}}
}

// startBehindNginx starts a cluster behind the nginx configuration in deploy. Its interruption kills the primary, and
// waits for the next one. The scheme is that of the connections from nginx to the brokers.
func startBehindNginx(t *testing.T, scheme string) interruptible {
	t.Helper()
	nginx := harness.Program(t, "LEASEMQ_NGINX", "/usr/sbin/nginx")
	dir := filepath.Join(t.TempDir(), "leasemq")
	generate := exec.Command(os.Getenv(harness.BrokerVariable), "init", "--host", "mq.example.org", dir)
	if out, err := generate.CombinedOutput(); err != nil {
		t.Fatalf("broker init: %v\n%s", err, out)
	}
	shard := harness.StartShardsWith(t, 1, func(m *harness.Member) {
		if !m.Witness {
			m.Args = append(m.Args, accessKeyFlag(t), "--set=sqs.tls_listen=127.0.0.1:0",
				"--set=tls.cert_file="+dir+"/server.pem", "--set=tls.key_file="+dir+"/server-key.pem")
		}
	}).Shards[0]

	site, err := os.ReadFile("../../deploy/nginx/leasemq.conf")
	noError(t, err)
	address := clustertest.FreeAddresses(t, 1)[0]
	listener := map[string]string{"http": "sqs", "https": "sqs_tls"}[scheme]
	startNginx(t, nginx, address, strings.NewReplacer(
		"10.0.0.1:9334", shard.Members[0].Listeners[listener],
		"10.0.0.2:9334", shard.Members[1].Listeners[listener],
		"https://leasemq", scheme+"://leasemq",
		"listen 443", "listen "+address,
		"/etc/nginx/leasemq", dir,
	).Replace(string(site)))

	env := append(harness.ClientEnv(shard.Primary().Node),
		"AWS_ENDPOINT_URL=https://"+address, "SQS_ENDPOINT=https://"+address,
		"AWS_CA_BUNDLE="+dir+"/ca.pem", "NODE_EXTRA_CA_CERTS="+dir+"/ca.pem")
	return interruptible{env: env, interrupt: func() {
		shard.Primary().Kill()
		shard.Primary()
	}}
}

// startNginx serves a file of conf.d from a single process, and waits until that listens on address.
func startNginx(t *testing.T, nginx, address, site string) {
	t.Helper()
	dir := t.TempDir()
	config := "daemon off; master_process off; pid nginx.pid; error_log stderr; events {} http { access_log off;\n"
	for _, module := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} {
		config += module + "_temp_path temp;\n"
	}
	noError(t, os.WriteFile(dir+"/nginx.conf", []byte(config+site+"}"), 0o600))
	process := harness.SpawnCommand(t, []string{nginx, "-p", dir, "-c", "nginx.conf"})
	noError(t, harness.Eventually(harness.StartTimeout, func() (bool, error) {
		process.RequireAlive()
		conn, err := net.Dial("tcp", address)
		if err != nil {
			return false, nil
		}
		return true, conn.Close()
	}))
}

func TestJavaScriptSDKSurvivesFailoverBehindNginx(t *testing.T) {
	tier.Slow(t)
	node := harness.Program(t, "LEASEMQ_NODE", "node")
	harness.NeedPackage(t, "@aws-sdk/client-sqs")
	for _, scheme := range []string{"https", "http"} {
		t.Run(scheme, func(t *testing.T) {
			startBehindNginx(t, scheme).run(t, node, "testdata/js/sqs_proxy.mjs")
		})
	}
}

func TestCeleryFromTheGuideResumes(t *testing.T) {
	tier.Slow(t)
	python := newCelery(t)
	args := []string{"testdata/python/celery_restart.py", "../../docs/build/sqs.md"}
	t.Run("restart", func(t *testing.T) { startRestartable(t).run(t, python, args...) })
	t.Run("failover with TLS", func(t *testing.T) { startBehindNginx(t, "https").run(t, python, args...) })
}

func TestSQSConsumerResumesAfterRestart(t *testing.T) {
	tier.Slow(t)
	node := harness.Program(t, "LEASEMQ_NODE", "node")
	harness.NeedPackage(t, "sqs-consumer")
	startRestartable(t).run(t, node, "testdata/js/sqs_consumer_restart.mjs")
}
