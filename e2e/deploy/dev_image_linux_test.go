package deploy

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// devImage is the Dockerfile's "dev" target in a private Podman store.
type devImage struct {
	podman     []string // global flags
	containers int
}

// buildStageOutput returns a directory that replaces the Dockerfile's build stage, which needs a base image from a
// registry. It contains the broker binary under test.
func buildStageOutput(t *testing.T) string {
	t.Helper()
	if os.Getuid() != 0 {
		tier.Unavailable(t, "containers need root")
	}
	stage := t.TempDir()
	noError(t, os.MkdirAll(stage+"/out/data", 0o755))
	toolOutput(t, "cp", "/etc/ssl/certs/ca-certificates.crt", "LICENSE", "NOTICE", stage+"/out")
	toolOutput(t, "cp", os.Getenv(harness.BrokerVariable), stage+"/out/broker")
	return stage
}

// buildDevImage needs no image registry: it makes a stand-in for the Debian image from Debian's packages.
func buildDevImage(t *testing.T) *devImage {
	t.Helper()
	stage, dir := buildStageOutput(t), t.TempDir()
	const base = ".cache/debian-trixie.tar"
	if _, err := os.Stat(root + "/" + base); err != nil {
		noError(t, os.MkdirAll(root+"/.cache", 0o755))
		toolOutput(t, "mmdebstrap", "--variant=apt", "--format=tar", "--dpkgopt=path-exclude=/usr/share/doc/*", "trixie", base+".part")
		toolOutput(t, "mv", base+".part", base)
	}
	dockerfile, err := os.ReadFile(root + "/deploy/Dockerfile")
	noError(t, err)
	// The stand-in cannot have the real image's digest.
	dockerfile = regexp.MustCompile(`@sha256:\w+`).ReplaceAll(dockerfile, nil)
	from := regexp.MustCompile(`FROM (\S+) AS dev-tools`).FindSubmatch(dockerfile)
	putFile(t, dir+"/Dockerfile", dockerfile[bytes.Index(dockerfile, from[0]):], 0o644)

	im := &devImage{podman: []string{"--root", dir + "/root", "--runroot", dir + "/run", "--tmpdir", dir + "/tmp", "--runtime", "runc"}}
	t.Cleanup(func() { _ = exec.Command("umount", dir+"/root/overlay").Run() }) // Podman may leave it mounted
	// Let pip trust the host's certificate authorities, in case the host uses a package proxy.
	im.do(t, "import", "--change", "ENV PIP_CERT=/run/host-ca.crt", base, string(from[1]))
	im.do(t, "build", "--isolation", "chroot", "--format", "docker", "--pull-never", "--layers=false", "--build-context", "build="+stage,
		"-v", "/etc/ssl/certs/ca-certificates.crt:/run/host-ca.crt:ro", "-f", dir+"/Dockerfile", "--target", "dev", "-t", "leasemq-dev", ".")
	t.Log("image size:", im.do(t, "images", "--format", "{{.Size}}", "leasemq-dev"))
	return im
}

func (im *devImage) do(t *testing.T, args ...string) string {
	t.Helper()
	return toolOutput(t, "podman", slices.Concat(im.podman, args)...)
}

// try is like do, but includes standard error and returns a failure.
func (im *devImage) try(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), harness.StartTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, "podman", slices.Concat(im.podman, args)...).CombinedOutput()
	return string(out), err
}

type devContainer struct {
	t     *testing.T
	image *devImage
	name  string
}

// run starts a container with the given arguments of "podman run". The files are mounted without the executable bit.
func (im *devImage) run(t *testing.T, files map[string]string, args ...string) devContainer {
	t.Helper()
	im.containers++
	c, dir := devContainer{t, im, fmt.Sprint("dev", im.containers)}, t.TempDir()
	// Podman's default limits can exceed those of a CI machine.
	line := []string{"run", "-d", "--name", c.name, "--ulimit=nofile=4096", "--ulimit=nproc=4096"}
	if !strings.HasPrefix(args[0], "--network=") {
		line = append(line, "--network=none")
	}
	for path, content := range files {
		putFile(t, dir+path, []byte(content), 0o644)
		line = append(line, "-v", dir+path+":"+path+":ro")
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(c.log())
		}
		_, _ = im.try("rm", "--force", "--time=0", c.name)
	})
	im.do(t, append(line, args...)...)
	return c
}

func (c devContainer) log() string {
	out, _ := c.image.try("logs", c.name)
	return out
}

func (c devContainer) awaitLog(texts ...string) {
	c.t.Helper()
	for _, text := range texts {
		if harness.Eventually(harness.StartTimeout, func() (bool, error) { return strings.Contains(c.log(), text), nil }) != nil {
			c.t.Fatalf("the log lacks %q", text)
		}
	}
}

// sh runs a command in the container, and checks that it succeeds and prints all the texts.
func (c devContainer) sh(command string, texts ...string) {
	c.t.Helper()
	out := c.image.do(c.t, "exec", c.name, "sh", "-c", command)
	for _, text := range texts {
		if !strings.Contains(out, text) {
			c.t.Errorf("the output of %s lacks %q:\n%s", command, text, out)
		}
	}
}

func (c devContainer) awaitExit(want string) {
	c.t.Helper()
	if out, err := c.image.try("wait", c.name); err != nil || !slices.Contains(strings.Split(out, "\n"), want) {
		c.t.Errorf("exit status is %q (%v), want %s", out, err, want)
	}
}

func TestDevImage(t *testing.T) {
	const (
		hooks = "/etc/localstack/init/"
		ready = "\nReady.\n"
		list  = "curl -fs localhost:4566/?Action=ListQueues"
	)
	im := buildDevImage(t)

	t.Run("serves both ports and the console without arguments", func(t *testing.T) {
		network := harness.NewFreeLAN(t, 1)
		c := im.run(t, nil, "--network=ns:/run/netns/"+network.Names[0], "leasemq-dev")
		c.awaitLog("not for production", ready)
		for _, port := range []string{":4566", ":9324", ":9325"} {
			conn, err := net.Dial("tcp", network.Address(0)+port)
			noError(t, err)
			_ = conn.Close()
		}
		c.sh("aws --endpoint-url http://localhost:9324 sqs create-queue --queue-name q", "localhost:9324/")
		c.sh("aws sqs list-queues", "localhost:4566/")
		for _, host := range []string{"aws_mock:4566", "sqs.eu-west-1.localhost.localstack.cloud:32768"} {
			c.sh(list+" -H Host:"+host, "http://"+host+"/000000000000/q")
		}
		c.sh("wget -qO- localhost:9324/health localhost:4566/health localhost:9325", "OK", `"sns": "running"`, "<html")
	})

	t.Run("is ready only after the scripts, as any user", func(t *testing.T) {
		c := im.run(t, map[string]string{
			hooks + "boot.d/a.sh":        "echo boot >/tmp/order",
			hooks + "ready.d/0/last.py":  "import boto3\nprint(boto3.client('sns').create_topic(Name='t')['TopicArn'])",
			hooks + "ready.d/B fails.sh": "#!/bin/sh -e\necho B >>/tmp/order\nfalse\ntrue",
			hooks + "ready.d/a.sh":       "echo a >>/tmp/order\necho paused\nuntil [[ -e /tmp/go ]]; do sleep 0.1; done",
			hooks + "ready.d/b.sh":       "aws configure set output text && awslocal sqs create-queue --queue-name declared",
			hooks + "shutdown.d/a.sh":    list,
		}, "--user=1234", "--read-only", "-e", "DEFAULT_REGION=eu-west-1", "leasemq-dev")
		c.awaitLog("paused", "B fails.sh failed with exit status 1")
		c.sh("cat /tmp/order; curl -fs localhost:4566/_localstack/init/ready", "boot\nB\na\n", `"completed": false`,
			`"B fails.sh", "state": "ERROR"`, `"a.sh", "state": "RUNNING"`, `"last.py", "state": "UNKNOWN"`)
		if _, err := im.try("exec", c.name, "localstack", "status"); err == nil || strings.Contains(c.log(), "Ready") {
			t.Error("the container is ready while a script runs")
		}
		c.sh("touch /tmp/go")
		c.awaitLog("arn:aws:sns:eu-west-1:000000000000:t", ready)
		im.do(t, "healthcheck", "run", c.name)
		c.sh("curl -fs localhost:4566/000000000000/declared?Action=DeleteQueue && curl -fs -X POST localhost:4566/_localstack/state/reset")
		im.do(t, "stop", c.name)
		c.awaitExit("0")
		c.awaitLog("/declared</QueueUrl>")
	})

	t.Run("follows LocalStack's variables across a restart", func(t *testing.T) {
		c := im.run(t, map[string]string{"/docker-entrypoint-initaws.d/a.sh": "echo run >>/tmp/runs"},
			"-e", "LOCALSTACK_PERSISTENCE=1", "-e", "GATEWAY_LISTEN=0.0.0.0:4567", "-e", "SERVICES=sqs,s3", "-e", "DEBUG=1",
			"-e", "LOCALSTACK_HOST=aws.example.org:1", "-e", "SQS_ENDPOINT_STRATEGY=path", "leasemq-dev")
		c.awaitLog("s3 is not available", "SQS_ENDPOINT_STRATEGY has no effect", ready)
		c.sh("awslocal sqs create-queue --queue-name kept")
		im.do(t, "restart", c.name)
		c.sh("localstack wait -t 60 && cat /tmp/runs && curl -fs -H Host:aws.example.org localhost:4567/?Action=ListQueues", "run\nrun\n", "/kept")
	})

	t.Run("injects faults from a seed, except into scripts", func(t *testing.T) {
		const seeds = `curl -fs localhost:4566/_leasemq/faults | jq -j '"seeds: ", ([.faults[].seed] | unique | tojson)'`
		c := im.run(t, map[string]string{hooks + "ready.d/a.sh": seeds}, "-e", "BROKER_CHAOS=7", "leasemq-dev")
		c.awaitLog("seeds: []", ready)
		c.sh(seeds, "seeds: [7]")
		c.sh("curl -fs -X DELETE localhost:4566/_leasemq/faults && curl -fs -X POST localhost:4566/_localstack/state/reset")
		c.sh(seeds, "seeds: [7]")
	})

	t.Run("reads ElasticMQ's file and arguments", func(t *testing.T) {
		files := map[string]string{
			"/opt/elasticmq.conf": "queues { standard {} }\nmessages-storage {\n  enabled = true\n}",
			"/other.conf":         "queues { other {} }\nrest-sqs.bind-port = 4566\nnode-address.port = 1\n# messages-storage.enabled = true",
		}
		c := im.run(t, files, "leasemq-dev")
		c.awaitLog("kept in /data/leasemq", ready)
		c.sh(list, "/standard")
		c = im.run(t, files, "-e", "JAVA_OPTS=-Dnode-address.host=mq", "leasemq-dev", "-Dconfig.file=/other.conf", "-Dnode-address.port=2")
		c.awaitLog("kept in memory", ready)
		c.sh(list, "http://mq:2/000000000000/other")
	})

	t.Run("is healthy if ElasticMQ's file binds to the container's name", func(t *testing.T) {
		c := im.run(t, map[string]string{"/opt/elasticmq.conf": `rest-sqs { bind-hostname = "mq" }`}, "--hostname=mq", "leasemq-dev")
		c.awaitLog("not only on mq", ready)
		c.sh("localstack status", "sqs")
	})

	t.Run("finds the file of other ElasticMQ images", func(t *testing.T) {
		for _, dir := range []string{"/opt/custom", "/opt/config", "/etc/elasticmq"} {
			c := im.run(t, map[string]string{dir + "/elasticmq.conf": "queues { found {} }"}, "leasemq-dev")
			c.awaitLog(ready)
			c.sh(list, "/found")
		}
	})

	t.Run("accepts what ElasticMQ accepts, unless told otherwise", func(t *testing.T) {
		const (
			call   = "curl -s localhost:9324 -d Action="
			create = call + "CreateQueue -d QueueName=q -d Attribute.1.Value=false -d Attribute.1.Name="
			topic  = " -d TopicArn=arn:aws:sns:us-east-1:123456789012:t"
		)
		c := im.run(t, nil, "leasemq-dev")
		c.awaitLog(ready)
		c.sh(create+"QueueName", "<QueueUrl>")
		c.sh(create+"FifoQueue", "<QueueUrl>")
		c.sh(call+"SendMessage -d QueueUrl=/123456789012/q -d MessageBody=x", "<MessageId>")
		c.sh(call+"CreateTopic -d Name=t", "<TopicArn>")
		c.sh(call+"Subscribe -d Protocol=sqs -d Endpoint=http://aws/queue/q"+topic, "<SubscriptionArn>")
		c.sh(call+"Publish -d Message=x"+topic, "<MessageId>")

		strict := im.run(t, nil, "-e", "BROKER_SQS_VALIDATION=aws", "leasemq-dev")
		strict.awaitLog(ready)
		strict.sh(create+"QueueName", "InvalidAttributeName")
	})

	t.Run("starts from the shell of Testcontainers for Java", func(t *testing.T) {
		im.run(t, nil, "--entrypoint=sh", "leasemq-dev", "-c", "/usr/local/bin/docker-entrypoint.sh; exit").awaitLog(ready)
	})

	t.Run("is not held up by scripts that wait for it, read input or have CRLF", func(t *testing.T) {
		im.run(t, map[string]string{
			hooks + "ready.d/a.sh": "localstack wait && localstack status services && cat && echo continued",
			hooks + "ready.d/b.sh": "#!/bin/sh\r\ntrue\r\n",
		}, "--interactive", "leasemq-dev").awaitLog("continued", "b.sh has CRLF line endings", "b.sh failed", ready)
	})

	t.Run("opens a shell, but ignores other commands", func(t *testing.T) {
		im.run(t, nil, "leasemq-dev", "sh").awaitExit("0")
		im.run(t, nil, "leasemq-dev", "sh", "-c", "exit 3").awaitLog("ignoring the argument sh", ready)
	})

	t.Run("stops while a script hangs", func(t *testing.T) {
		for _, stage := range []string{"boot.d", "ready.d"} {
			c := im.run(t, map[string]string{hooks + stage + "/a.sh": "echo paused; sleep infinity"}, "leasemq-dev")
			c.awaitLog("paused")
			im.do(t, "kill", "--signal=INT", c.name)
			c.awaitExit("0")
		}
	})

	t.Run("exits with the broker", func(t *testing.T) {
		im.run(t, map[string]string{"/opt/elasticmq.conf": "queues {"}, "leasemq-dev").awaitExit("2")
		c := im.run(t, nil, "leasemq-dev")
		c.awaitLog(ready)
		im.do(t, "kill", "--signal=HUP", c.name)
		c.awaitLog("configuration reloaded")
		// This command may itself be killed when the container ends.
		_, _ = im.try("exec", c.name, "sh", "-c", "kill -KILL $(pidof broker)")
		c.awaitExit("137")
	})
}
