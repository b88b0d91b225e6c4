package docs

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// TestGeneratedClusterRuns follows the instructions that "broker init --cluster" prints. The ports are fixed, so each
// machine is a network namespace.
func TestGeneratedClusterRuns(t *testing.T) {
	tier.Integration(t)
	t.Run("one machine", func(t *testing.T) {
		m := newMachines(t, 1)[0]
		followClusterInstructions(t, m, []*machine{m, m, m}, "broker init --cluster")
	})
	t.Run("three machines", func(t *testing.T) {
		m := newMachines(t, 4)
		followClusterInstructions(t, m[3], m[:3], fmt.Sprintf("broker init --cluster --nodes %s,%s,%s", m[0].host, m[1].host, m[2].host))
	})
}

func followClusterInstructions(t *testing.T, operator *machine, machines []*machine, initCommand string) {
	instructions := operator.run(t, initCommand)
	printed := func(pattern string) (found []string) {
		for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(instructions, -1) {
			found = append(found, match[1])
		}
		if found == nil {
			t.Fatalf("the instructions do not match %q:\n%s", pattern, instructions)
		}
		return found
	}
	names := []string{"a", "b", "c"}
	var nodes []*harness.Node
	for i, serve := range printed(`\n  (broker serve .*)`) {
		if machines[i] != operator {
			check(t, os.Rename(filepath.Join(operator.dir, "leasemq", names[i]), filepath.Join(machines[i].dir, names[i])))
		}
		nodes = append(nodes, harness.SpawnCommand(t, machines[i].command("exec "+serve)))
	}
	retry := func(try func() error) {
		t.Helper()
		deadline := time.Now().Add(2 * time.Minute)
		for err := try(); err != nil; err = try() {
			if time.Now().After(deadline) {
				t.Fatalf("%v\na: %s\nb: %s\nc: %s", err, nodes[0].Log, nodes[1].Log, nodes[2].Log)
			}
			time.Sleep(250 * time.Millisecond)
		}
	}
	var status string
	retry(func() (err error) {
		status, err = operator.try(t, printed(`\n  (\. .*\n  broker cluster status)`)[0])
		return err
	})
	t.Logf("%s\n%s", instructions, status)
	if strings.Contains(status, "differ") {
		t.Error("the nodes' access settings differ")
	}
	primary, standby := 0, 1
	if !strings.Contains(status, "a is primary") {
		primary, standby = 1, 0
	}

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(operator.run(t, "cat leasemq/ca.pem")))
	password := operator.run(t, `. leasemq/app.env; printf %s "$APP_PASSWORD"`)
	connect := func(node int, serverName string) (client *harness.STOMPClient) {
		address := net.JoinHostPort(machines[node].host, printed(`STOMP (\d+)`)[node])
		retry(func() error {
			conn, err := tls.DialWithDialer(&net.Dialer{Timeout: time.Minute}, "tcp", address, &tls.Config{RootCAs: roots, ServerName: serverName})
			if err != nil {
				return err
			}
			t.Cleanup(func() { _ = conn.Close() })
			client, err = harness.ConnectSTOMP(conn, "login", "app", "passcode", password)
			return err
		})
		return client
	}
	for i := range 2 {
		connect(i, machines[i].host).Must(t, "SEND", "through "+names[i], "destination", "/queue/orders")
	}

	nodes[primary].Kill()
	consumer := connect(standby, machines[standby].host)
	consumer.Subscribe(t, "orders", "auto")
	for _, want := range []string{"through a", "through b"} {
		if got := consumer.Next(t).Body; got != want {
			t.Fatalf("received %q after the failover, want %q", got, want)
		}
	}

	operator.run(t, printed(`\n  (broker cert renew .*)`)[0]+" --host new.example.org")
	if m := machines[standby]; m != operator {
		writeFile(t, m.dir, names[standby]+"/server.pem", operator.run(t, "cat leasemq/server.pem"))
		m.run(t, ". "+names[standby]+"/admin.env; broker queue show orders")
	}
	for _, name := range []string{"new.example.org", machines[standby].host} {
		connect(standby, name).Must(t, "SEND", name, "destination", "/queue/orders")
		if got := consumer.Next(t).Body; got != name {
			t.Fatalf("received %q after the renewal, want %q", got, name)
		}
	}
}

// A machine is a network namespace with a working directory, in which "broker" is on the PATH.
type machine struct{ namespace, host, dir string }

func newMachines(t *testing.T, count int) (machines []*machine) {
	lan := harness.NewFreeLAN(t, count)
	for i, namespace := range lan.Names {
		m := &machine{namespace: namespace, host: lan.Address(i), dir: t.TempDir()}
		check(t, os.Symlink(os.Getenv(harness.BrokerVariable), filepath.Join(m.dir, "broker")))
		machines = append(machines, m)
	}
	return machines
}

func (m *machine) command(script string) []string {
	return []string{"ip", "netns", "exec", m.namespace, "sh", "-ec", `cd "$0"; PATH=$PWD:$PATH; ` + script, m.dir}
}

func (m *machine) try(t *testing.T, script string) (string, error) {
	command := m.command(script)
	out, err := exec.CommandContext(t.Context(), command[0], command[1:]...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s", script, err, out)
	}
	return string(out), nil
}

func (m *machine) run(t *testing.T, script string) string {
	t.Helper()
	out, err := m.try(t, script)
	check(t, err)
	return out
}
