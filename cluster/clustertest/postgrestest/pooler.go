package postgrestest

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/internal/testing/dbtest"
	"github.com/leasemq/broker/internal/testing/tier"
)

// StartPooler starts PgBouncer in front of the server until the test ends, and returns the brokers' URL for it.
// Each setting is a line of pgbouncer.ini.
func (s *Server) StartPooler(settings ...string) string {
	s.T.Helper()
	program, err := exec.LookPath("pgbouncer")
	if err != nil {
		program, err = exec.LookPath("/usr/sbin/pgbouncer")
	}
	if err != nil {
		tier.Missing(s.T, "PgBouncer is not installed")
	}
	addr := clustertest.FreeAddresses(s.T, 1)[0]
	host, port, _ := net.SplitHostPort(addr)
	serverHost, serverPort, _ := net.SplitHostPort(s.Addr)
	config := fmt.Sprintf("[databases]\nleasemq = host=%s port=%s user=leasemq password=%s\n"+
		"[pgbouncer]\nlisten_addr = %s\nlisten_port = %s\nunix_socket_dir =\nauth_type = any\n%s\n",
		serverHost, serverPort, Password, host, port, strings.Join(settings, "\n"))
	file := "pgbouncer-" + port + ".ini"
	s.Check(os.WriteFile(filepath.Join(s.Dir, file), []byte(config), 0o644))
	cmd := s.Command(program, file)
	s.startProcess(cmd)
	s.T.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	url := strings.Replace(s.URL(), s.Addr, addr, 1)
	client := dbtest.Server{T: s.T, Driver: s.Driver, DataSource: url + "&default_query_exec_mode=simple_protocol"}
	client.Await("true")
	return url
}
