package servers

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

//go:embed JDBCBroker.java
var jdbcBrokerSource []byte

// OnPostgreSQL starts Debian's PostgreSQL in dir, and calls start with its address. The server has the database "leasemq"
// and its owner "leasemq", who needs no password and has no other privileges. It stops with the server that start
// returns.
func OnPostgreSQL(ctx context.Context, dir string, start func(address string) (*Server, error)) (*Server, error) {
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	if len(found) == 0 {
		return nil, errors.New("PostgreSQL is not installed: run .ci/compare")
	}
	ports, err := freePorts(1)
	if err != nil {
		return nil, err
	}
	var asUser []string
	if os.Geteuid() == 0 { // PostgreSQL refuses to run as root
		const nobody = 65534
		asUser = []string{"setpriv", "--clear-groups", fmt.Sprint("--reuid=", nobody), fmt.Sprint("--regid=", nobody)}
		if err := os.Chown(dir, nobody, nobody); err != nil {
			return nil, err
		}
	}
	command := func(name string, args ...string) *exec.Cmd {
		line := slices.Concat(asUser, []string{filepath.Join(found[len(found)-1], name)}, args)
		cmd := exec.Command(line[0], line[1:]...)
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "PGDATA=postgres")
		return cmd
	}
	if output, err := command("initdb", "--username=postgres", "--auth=trust", "--no-sync").CombinedOutput(); err != nil {
		return nil, fmt.Errorf("initdb: %w: %s", err, output)
	}
	setup := command("postgres", "--single", "-c", "exit_on_error=on", "postgres")
	setup.Stdin = strings.NewReader("CREATE USER leasemq\nCREATE DATABASE leasemq OWNER leasemq\n")
	if output, err := setup.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("create the database: %w: %s", err, output)
	}
	cmd := command("postgres", "-h", "127.0.0.1", "-p", strconv.Itoa(ports[0]), "-k", "", "-c", "shared_buffers=512MB")
	database, err := startListening(ctx, cmd, "postgres", ports[0])
	if err != nil {
		return nil, err
	}
	database.killSignal = syscall.SIGQUIT // also ends its child processes
	s, err := start(database.Addresses["postgres"])
	if err != nil {
		database.Kill()
		return nil, err
	}
	s.helper = database
	return s, nil
}

// ActiveMQOnJDBC starts ActiveMQ from the JAR files in the directory jars, with its JDBC store and its lease locker. The
// JDBC URL must include the credentials. It serves "stomp" and "openwire".
func ActiveMQOnJDBC(ctx context.Context, dir, jars, jdbcURL string, javaFlags ...string) (*Server, error) {
	ports, err := freePorts(2)
	if err != nil {
		return nil, err
	}
	source := filepath.Join(dir, "JDBCBroker.java")
	if err := os.WriteFile(source, jdbcBrokerSource, 0o600); err != nil {
		return nil, err
	}
	openWire := fmt.Sprint("127.0.0.1:", ports[1])
	cmd := exec.Command("java", javaFlags...)
	cmd.Args = append(cmd.Args, "-cp", filepath.Join(jars, "*"), source, dir, jdbcURL,
		"tcp://"+openWire, fmt.Sprintf("stomp://127.0.0.1:%d?transport.tcpNoDelay=true", ports[0]))
	s, err := startSTOMP(ctx, cmd, ports[0])
	if err != nil {
		return nil, err
	}
	s.Addresses["openwire"] = openWire
	return s, nil
}
