package servers

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"
)

// Locations of programs in Debian's packages.
const (
	DebianMosquitto = "/usr/sbin/mosquitto"
	DebianRabbitMQ  = "/usr/lib/rabbitmq/bin/rabbitmq-server"

	debianActiveMQHome = "/usr/share/activemq"
	// debianRabbitMQWrapper switches to the rabbitmq user and uses system directories, so it is unsuitable here.
	debianRabbitMQWrapper = "/usr/sbin/rabbitmq-server"
)

// ElasticMQ starts ElasticMQ from the JAR files in the directory jars. It serves "sqs" and keeps messages in memory.
func ElasticMQ(ctx context.Context, jars string) (*Server, error) {
	found, _ := filepath.Glob(filepath.Join(jars, "elasticmq-server_*.jar"))
	if len(found) != 1 {
		return nil, fmt.Errorf("want one ElasticMQ server JAR in %s, found %d: run .ci/compare to install it", jars, len(found))
	}
	ports, err := freePorts(1)
	if err != nil {
		return nil, err
	}
	s, err := startListening(ctx, exec.Command("java", "-Xmx2g", "-cp", filepath.Join(jars, "*"),
		"-Drest-sqs.bind-hostname=127.0.0.1", fmt.Sprint("-Drest-sqs.bind-port=", ports[0]), "-Drest-stats.enabled=false",
		"-Dnode-address.host=127.0.0.1", fmt.Sprint("-Dnode-address.port=", ports[0]), "org.elasticmq.server.Main"), "sqs", ports[0])
	if err != nil {
		return nil, err
	}
	s.Version = strings.TrimSuffix(found[0][strings.LastIndex(found[0], "-")+1:], ".jar")
	return s, nil
}

// ActiveMQ starts Debian's ActiveMQ with its default KahaDB store in dir. It serves "stomp" and "openwire".
func ActiveMQ(ctx context.Context, dir string, javaFlags ...string) (*Server, error) {
	ports, err := freePorts(2)
	if err != nil {
		return nil, err
	}
	cmd := exec.Command("java", javaFlags...)
	cmd.Args = append(cmd.Args, "-Dactivemq.home="+debianActiveMQHome, "-Dactivemq.base="+dir,
		"-jar", debianActiveMQHome+"/bin/activemq.jar", "start",
		fmt.Sprintf("broker:(tcp://127.0.0.1:%d,stomp://127.0.0.1:%d)?useJmx=false&schedulerSupport=true", ports[1], ports[0]))
	cmd.Dir = dir
	s, err := startSTOMP(ctx, cmd, ports[0]) // ActiveMQ starts its listeners in order, so OpenWire is ready before STOMP.
	if err != nil {
		return nil, err
	}
	s.Addresses["openwire"] = fmt.Sprint("127.0.0.1:", ports[1])
	return s, nil
}

// FindRabbitMQ returns the rabbitmq-server in PATH or, if there is none, the one in Debian's package.
func FindRabbitMQ() string {
	if path, err := exec.LookPath("rabbitmq-server"); err == nil && path != debianRabbitMQWrapper {
		return path
	}
	return DebianRabbitMQ
}

// RabbitMQ starts the given rabbitmq-server program with its data in dir. It serves "stomp" to the user "guest", whose
// password is also "guest".
func RabbitMQ(ctx context.Context, dir, program string, erlangFlags ...string) (*Server, error) {
	ports, err := freePorts(3)
	if err != nil {
		return nil, err
	}
	stompPort, mapperPort, nodePort := ports[0], ports[1], ports[2]
	config := fmt.Appendf(nil, "listeners.tcp = none\nstomp.listeners.tcp.1 = 127.0.0.1:%d\n", stompPort)
	if err := errors.Join(
		os.WriteFile(filepath.Join(dir, "plugins"), []byte("[rabbitmq_stomp].\n"), 0o600),
		os.WriteFile(filepath.Join(dir, "rabbitmq.conf"), config, 0o600),
	); err != nil {
		return nil, err
	}
	// RabbitMQ needs epmd, the Erlang port mapper. Start epmd explicitly, because otherwise Erlang would start an epmd
	// process that keeps running after the server exits.
	epmd := exec.Command("epmd")
	epmd.Env = append(os.Environ(), "ERL_EPMD_ADDRESS=127.0.0.1", fmt.Sprint("ERL_EPMD_PORT=", mapperPort))
	mapper, err := startListening(ctx, epmd, "epmd", mapperPort)
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(program)
	cmd.Env = append(epmd.Environ(),
		"HOME="+dir, "RABBITMQ_MNESIA_BASE="+dir, "RABBITMQ_LOG_BASE="+dir, "RABBITMQ_CONF_ENV_FILE="+dir+"/none",
		"RABBITMQ_CONFIG_FILE="+dir+"/rabbitmq.conf", "RABBITMQ_ENABLED_PLUGINS_FILE="+dir+"/plugins",
		"RABBITMQ_NODENAME=temporary@localhost", fmt.Sprint("RABBITMQ_DIST_PORT=", nodePort),
		"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS=-kernel inet_dist_use_interface {127,0,0,1} "+strings.Join(erlangFlags, " "),
		"ERL_CRASH_DUMP_SECONDS=0",
		"RUNNING_UNDER_SYSTEMD=true", // Makes the script exec Erlang instead of forking it, so that Kill reaches Erlang.
	)
	s, err := startSTOMP(ctx, cmd, stompPort)
	if err != nil {
		mapper.Kill()
		return nil, err
	}
	s.helper = mapper
	return s, nil
}

// startSTOMP starts a STOMP server and reads its version from the "server" header of a CONNECTED frame.
func startSTOMP(ctx context.Context, cmd *exec.Cmd, port int) (*Server, error) {
	s, err := startListening(ctx, cmd, "stomp", port)
	if err != nil {
		return nil, err
	}
	return s, s.Await(ctx, func() bool {
		conn, err := net.Dial("tcp", s.Addresses["stomp"])
		if err != nil {
			return false
		}
		defer conn.Close()
		// An error in any of these steps leaves the response empty, and Await tries again.
		_ = conn.SetDeadline(time.Now().Add(10 * time.Second))
		_, _ = fmt.Fprint(conn, "CONNECT\naccept-version:1.2\nhost:/\nlogin:guest\npasscode:guest\n\n\x00")
		response, _ := bufio.NewReader(conn).ReadString(0)
		if m := regexp.MustCompile(`\nserver:\w+/(.+)`).FindStringSubmatch(response); m != nil {
			s.Version = m[1]
		}
		return strings.HasPrefix(response, "CONNECTED")
	})
}

// Mosquitto starts the given mosquitto program, which serves "mqtt" and keeps messages in memory. Each setting is an
// additional line for the configuration file, which is written to dir.
func Mosquitto(ctx context.Context, dir, program string, settings ...string) (*Server, error) {
	ports, err := freePorts(1)
	if err != nil {
		return nil, err
	}
	file := filepath.Join(dir, "mosquitto.conf")
	config := fmt.Appendf(nil, "listener %d 127.0.0.1\nallow_anonymous true\nset_tcp_nodelay true\n%s\n", ports[0], strings.Join(settings, "\n"))
	if err := os.WriteFile(file, config, 0o600); err != nil {
		return nil, err
	}
	s, err := startListening(ctx, exec.Command(program, "-c", file), "mqtt", ports[0])
	if err != nil {
		return nil, err
	}
	help, _ := exec.CommandContext(ctx, program, "-h").Output() // The exit code is not 0, even on success.
	s.Version = string(regexp.MustCompile(`\d+(\.\d+)+`).Find(help))
	return s, nil
}
