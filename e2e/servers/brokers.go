package servers

import (
	"bufio"
	"context"
	_ "embed"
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
	DebianRabbitMQ  = "/usr/lib/rabbitmq/bin/rabbitmq-server" // The one in /usr/sbin switches to the rabbitmq user.

	debianActiveMQHome = "/usr/share/activemq"
)

// ElasticMQ starts ElasticMQ from the JAR files in the directory jars. It serves "sqs" and keeps messages in memory.
func ElasticMQ(ctx context.Context, jars string, javaFlags ...string) (*Server, error) {
	found, _ := filepath.Glob(filepath.Join(jars, "elasticmq-server_*.jar"))
	if len(found) != 1 {
		return nil, fmt.Errorf("want one ElasticMQ server JAR in %s, found %d: run .ci/compare to install it",
			jars, len(found))
	}
	ports, err := freePorts(1)
	if err != nil {
		return nil, err
	}
	cmd := exec.Command("java", javaFlags...)
	cmd.Args = append(cmd.Args, "-Xmx2g", "-cp", filepath.Join(jars, "*"),
		"-Drest-sqs.bind-hostname=127.0.0.1", fmt.Sprint("-Drest-sqs.bind-port=", ports[0]),
		"-Drest-stats.enabled=false",
		"-Dnode-address.host=127.0.0.1", fmt.Sprint("-Dnode-address.port=", ports[0]), "org.elasticmq.server.Main")
	s, err := startListening(ctx, cmd, "sqs", ports[0])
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
		fmt.Sprintf("broker:(tcp://127.0.0.1:%d,stomp://127.0.0.1:%d?transport.tcpNoDelay=true)"+
			"?useJmx=false&schedulerSupport=true", ports[1], ports[0]))
	cmd.Dir = dir
	// ActiveMQ starts its listeners in order, so OpenWire is ready before STOMP.
	s, err := startSTOMP(ctx, cmd, ports[0])
	if err != nil {
		return nil, err
	}
	s.Addresses["openwire"] = fmt.Sprint("127.0.0.1:", ports[1])
	return s, nil
}

//go:embed KahaDBBroker.java
var kahaDBBrokerSource []byte

// ActiveMQFromJARs starts ActiveMQ from the JAR files in the directory jars, with its default KahaDB store in dir. It
// serves "stomp", "openwire" and "amqp". The Java flag -Dscheduler=true turns on its scheduler.
func ActiveMQFromJARs(ctx context.Context, dir, jars string, javaFlags ...string) (*Server, error) {
	ports, err := freePorts(3)
	if err != nil {
		return nil, err
	}
	source := filepath.Join(dir, "KahaDBBroker.java")
	if err := os.WriteFile(source, kahaDBBrokerSource, 0o600); err != nil {
		return nil, err
	}
	const noDelay = "?transport.tcpNoDelay=true"
	openWire := fmt.Sprint("127.0.0.1:", ports[1])
	amqp := fmt.Sprint("127.0.0.1:", ports[2])
	cmd := exec.Command("java", javaFlags...)
	// STOMP comes last, so that the other listeners are ready before it.
	cmd.Args = append(cmd.Args, "-cp", filepath.Join(jars, "*"), source, dir,
		"tcp://"+openWire+noDelay, "amqp://"+amqp+noDelay, fmt.Sprint("stomp://127.0.0.1:", ports[0], noDelay))
	s, err := startSTOMP(ctx, cmd, ports[0])
	if err != nil {
		return nil, err
	}
	s.Addresses["openwire"] = openWire
	s.Addresses["amqp"] = amqp
	return s, nil
}

// Artemis creates an instance of the ActiveMQ Artemis distribution at home in dir, and starts it. The instance has the
// default journal, which "artemis create" tunes for the disk. It serves "stomp", "openwire" and "amqp" on one port.
// The flags are additional ones for that command.
func Artemis(ctx context.Context, dir, home string, flags ...string) (*Server, error) {
	ports, err := freePorts(1)
	if err != nil {
		return nil, err
	}
	create := exec.CommandContext(ctx, filepath.Join(home, "bin/artemis"), "create", dir, "--silent",
		"--host", "127.0.0.1", "--default-port", fmt.Sprint(ports[0]), "--user", "guest",
		"--password", "guest", "--allow-anonymous",
		"--no-web", "--no-amqp-acceptor", "--no-hornetq-acceptor", "--no-mqtt-acceptor", "--no-stomp-acceptor")
	create.Args = append(create.Args, flags...)
	if output, err := create.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("create an Artemis instance: %w: %s", err, output)
	}
	file := filepath.Join(dir, "etc/broker.xml")
	config, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	// By default, STOMP destinations are topics, a STOMP consumer has only 10 KiB in flight, and producers are blocked
	// when the disk is 90% full.
	edit := strings.NewReplacer(
		";protocols=", ";anycastPrefix=/queue/;stompConsumerWindowSize=-1;protocols=",
		"<max-disk-usage>90<", "<max-disk-usage>100<")
	if err := os.WriteFile(file, []byte(edit.Replace(string(config))), 0o600); err != nil {
		return nil, err
	}
	s, err := startSTOMP(ctx, exec.Command(filepath.Join(dir, "bin/artemis"), "run"), ports[0])
	if err != nil {
		return nil, err
	}
	s.Addresses["openwire"] = s.Addresses["stomp"]
	s.Addresses["amqp"] = s.Addresses["stomp"]
	return s, nil
}

// NATS starts the given nats-server program with JetStream's file store in dir. It serves "mqtt", in version 3.1.1 only.
// Each setting is an additional line for the jetstream block of its configuration.
func NATS(ctx context.Context, dir, program string, settings ...string) (*Server, error) {
	ports, err := freePorts(2)
	if err != nil {
		return nil, err
	}
	file := filepath.Join(dir, "nats.conf")
	config := fmt.Appendf(nil, "server_name: temporary\nlisten: 127.0.0.1:%d\njetstream {\nstore_dir: %q\n%s\n}\n"+
		"mqtt { listen: 127.0.0.1:%d }\n",
		ports[1], dir, strings.Join(settings, "\n"), ports[0])
	if err := os.WriteFile(file, config, 0o600); err != nil {
		return nil, err
	}
	s, err := startListening(ctx, exec.Command(program, "-c", file), "mqtt", ports[0])
	if err != nil {
		return nil, err
	}
	s.Version = printedVersion(ctx, program, "-v")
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
		if m := regexp.MustCompile(`\nserver:[\w-]+/(\S+)`).FindStringSubmatch(response); m != nil {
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
	config := fmt.Appendf(nil, "listener %d 127.0.0.1\nallow_anonymous true\nset_tcp_nodelay true\n%s\n",
		ports[0], strings.Join(settings, "\n"))
	if err := os.WriteFile(file, config, 0o600); err != nil {
		return nil, err
	}
	s, err := startListening(ctx, exec.Command(program, "-c", file), "mqtt", ports[0])
	if err != nil {
		return nil, err
	}
	s.Version = printedVersion(ctx, program, "-h")
	return s, nil
}

// printedVersion returns the first version number that a program prints when it is run with the given flag.
func printedVersion(ctx context.Context, program, flag string) string {
	text, _ := exec.CommandContext(ctx, program, flag).Output() // Mosquitto's exit code is not 0, even on success.
	return string(regexp.MustCompile(`\d+(\.\d+)+`).Find(text))
}
