package deploy

import (
	"crypto/rand"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/goccy/go-yaml"
)

const dockerPage = "deploy/docker.md"

// dockerProfile discards the caller's settings, and labels the containers that Compose does not manage.
const dockerProfile = `
unset DOCKER_CONTEXT "${!COMPOSE_@}" "${!LEASEMQ_@}"
export DOCKER_HOST=$host BUILDX_BUILDER=default COMPOSE_PROJECT_NAME=$unique
docker() {
	if [ "$1" = run ]; then set -- run --label "$unique" "${@:2}"; fi
	confirmed command docker "$@"
}`

// dockerGuide follows the Docker guide on an engine that publishes its ports on this machine.
type dockerGuide struct {
	*drill
	unique    string // replaces "leasemq" in the names of images and volumes, and names the Compose project
	container string // the ID of the latest container
}

// TestDockerGuide runs the commands of the Docker guide on a real engine.
func TestDockerGuide(t *testing.T) {
	host := guideSetting(t, "LEASEMQ_DOCKER_HOST")
	clone := newClone(t)
	for _, part := range []struct {
		name string
		run  func(*dockerGuide)
	}{
		{"image", (*dockerGuide).checkImage},
		{"container", (*dockerGuide).runContainer},
		{"service container", (*dockerGuide).runServiceContainer},
		{"Compose", (*dockerGuide).runCompose},
		{"development image", (*dockerGuide).runDevImage},
	} {
		t.Run(part.name, func(t *testing.T) { part.run(newDockerGuide(t, host, clone)) })
	}
}

func newDockerGuide(t *testing.T, host, clone string) *dockerGuide {
	g := &dockerGuide{drill: newDrill(t), unique: "leasemq-test-" + strings.ToLower(rand.Text()[:10])}
	g.dir = clone
	g.profile = "declare" + shellQuote("host="+host, "unique="+g.unique) + dockerProfile
	g.app.brokers = []endpoint{{host: "127.0.0.1"}}
	t.Cleanup(g.remove)
	return g
}

// remove removes everything that has the unique name. The engine's build cache remains.
func (g *dockerGuide) remove() {
	const containers = `{ docker ps -aqf "label=$unique"; docker ps -aqf "name=$unique"; }`
	if g.t.Failed() {
		g.t.Log(g.try(containers + " | xargs -rtn1 docker logs --tail 50 2>&1"))
	}
	g.sh(containers + ` | xargs -r docker rm --force --volumes
docker volume ls -qf "name=$unique" | xargs -r docker volume rm
docker network ls -qf "name=$unique" | xargs -r docker network rm
docker images --format '{{.Repository}}' "$unique*" | xargs -r docker rmi --no-prune`)
}

// block returns a shell block of the guide with the test's names.
func (g *dockerGuide) block(heading string, i int) string {
	names := strings.NewReplacer("leasemq", g.unique, "CONTAINER", g.container)
	return names.Replace(documented(g.t, dockerPage, heading, "sh")[i])
}

// build runs the "docker build" under a heading, and returns the arguments of the "docker run" that follows.
func (g *dockerGuide) build(heading string) string {
	build, args, _ := strings.Cut(g.block(heading, 0), "docker run ")
	g.sh(build)
	return args
}

// start runs a container in the background, and waits for the image's health check.
func (g *dockerGuide) start(args string) {
	g.container = g.sh("docker run --detach " + args)
	g.awaitContainer()
}

func (g *dockerGuide) awaitContainer() {
	g.await("docker inspect -f '{{.State.Health.Status}}' " + g.container + " | grep -x healthy")
}

func (g *dockerGuide) inspect(format string) string {
	return g.sh("docker inspect -f" + shellQuote(format, g.container))
}

// expectFailure checks that a script fails with a message.
func (g *dockerGuide) expectFailure(script, message string) {
	g.t.Helper()
	_, err := g.try(script)
	if err == nil {
		g.t.Fatalf("%s\nsucceeded, want %q", script, message)
	}
	expectText(g.t, strings.TrimPrefix(err.Error(), script), message)
}

func (g *dockerGuide) checkImage() {
	g.build("Run with Docker")
	g.expectFailure("docker run --rm $unique", "without authentication")
	g.expectFailure("docker run --rm $unique health", "connection refused")

	amqp := inline(g.t, dockerPage, "-e BROKER_AMQP_LISTEN=:5672")
	openWire := inline(g.t, dockerPage, "-e BROKER_OPENWIRE_LISTEN=:61616")
	g.start(amqp + " " + openWire + " $unique --dev")
	expectText(g.t, g.inspect("{{.Config.User}} {{.Config.Volumes}}"), "65532:65532", "/data")
	// Docker accepts connections to a published port even if nothing listens, so read the addresses from the log.
	log := g.sh("docker logs " + g.container + " 2>&1")
	for _, port := range regexp.MustCompile(`\d+`).FindAllString(g.inspect("{{.Config.ExposedPorts}}"), -1) {
		expectText(g.t, log, "0.0.0.0:"+port)
	}
	g.sh("docker stop " + g.container)
	if code := g.inspect("{{.State.ExitCode}}"); code != "0" {
		g.t.Errorf("exit code after a stop is %s", code)
	}
}

func (g *dockerGuide) runContainer() {
	args := "-p 127.0.0.1:61613:61613 -p 127.0.0.1:1883:1883 " + g.build("Run with Docker")
	g.start(args)
	g.usePassword("any")
	g.useKey("app", "any")
	g.grant("admin API", adminAttempt("", "queues"))
	g.perform(g.awaitContainer,
		procedure{"replace the container", func() {
			g.sh("docker stop " + g.container)
			g.start(strings.Replace(args, "--rm ", "", 1)) // as a restore requires
		}},
		procedure{"refuse a damaged backup", g.refuseDamagedBackup},
		procedure{"back up and restore", g.backUpAndRestore},
	)
}

func (g *dockerGuide) refuseDamagedBackup() {
	const state = "{{.State.Status}} since {{.State.StartedAt}}"
	before := g.inspect(state)
	g.sh(g.block("Back up and restore", 0) + "truncate --size 2000 monday.tar")
	// An operator's shell continues after an error.
	g.expectFailure("set +e\n"+g.block("Back up and restore", 1), "archive")
	expectText(g.t, g.inspect(state), before)
}

func (g *dockerGuide) backUpAndRestore() {
	g.restore(func() { g.sh(g.block("Back up and restore", 0)) }, func() {
		g.sh("docker exec " + g.container + " broker queue rm billing --yes") // only the backup has its messages now
		g.sh(g.block("Back up and restore", 1))
	})
}

// runServiceContainer starts the services of the guide and of the example workflow.
func (g *dockerGuide) runServiceContainer() {
	type job struct {
		Services map[string]struct {
			Ports []string
			Env   map[string]string
		}
	}
	var guide job
	block := documented(g.t, dockerPage, "Use a service container in CI", "yaml workflow")[0]
	noError(g.t, yaml.Unmarshal([]byte(block), &guide))
	var workflow struct{ Jobs map[string]job }
	noError(g.t, yaml.Unmarshal([]byte(g.sh("cat deploy/ci/github-actions.yaml")), &workflow))

	g.build("Run with Docker")
	for queue, j := range map[string]job{"orders": guide, "jobs.fifo": workflow.Jobs["test"]} {
		service := j.Services["sqs"]
		args := "-p 127.0.0.1:" + service.Ports[0]
		for name, value := range service.Env {
			args += shellQuote("-e", name+"="+value)
		}
		g.start(args + " $unique")
		g.sh("docker exec " + g.container + " broker queue show " + queue)
		g.sendOrder("hello")
		expectText(g.t, g.sh("docker exec "+g.container+" broker receive orders"), "hello")
		g.sh("docker stop " + g.container)
	}
}

// sendOrder sends a message to the queue "orders" through the published SQS port, with arbitrary credentials.
func (g *dockerGuide) sendOrder(body string) {
	e := g.app.brokers[0]
	input := &sqs.SendMessageInput{QueueUrl: e.queueURL("orders"), MessageBody: &body}
	_, err := sqs.NewFromConfig(e.aws(accessKey{"test", "test"})).SendMessage(g.t.Context(), input)
	noError(g.t, err)
}

func (g *dockerGuide) runDevImage() {
	g.start(g.build("Development image"))
	g.await("docker logs " + g.container + " | grep -x Ready.")
	awslocal := "docker exec " + g.container + " awslocal sqs "
	url := g.sh(awslocal + "create-queue --queue-name orders --output text")
	g.sendOrder("hello")
	expectText(g.t, g.sh(awslocal+"receive-message --queue-url "+url), "hello")
	g.sh("curl -fsS http://127.0.0.1:4566/_localstack/health")
}

// clusterCompose starts a command for the Compose cluster.
const clusterCompose = "docker compose -f cluster.yaml "

func (g *dockerGuide) runCompose() {
	steps := documented(g.t, dockerPage, "Use Docker Compose", "sh")
	expectText(g.t, g.sh(steps[0]), "orders")
	g.dir += "/deploy/compose"
	g.checkComposeFiles()
	g.useEnvFile()
	g.perform(func() { g.await("docker compose exec leasemq broker health") },
		procedure{"replace the container", func() { g.sh("docker compose down; docker compose up --wait") }},
		procedure{"back up and restore", func() {
			g.container = g.sh("docker compose ps -q")
			g.sh("docker tag $unique-leasemq $unique")
			g.backUpAndRestore()
		}},
	)

	g.sh(steps[1])
	for _, offset := range []int{100, 200} {
		g.app.brokers = append(g.app.brokers, endpoint{host: "127.0.0.1", portOffset: offset})
	}
	g.perform(func() { g.await(clusterCompose + "exec mq-a broker cluster status") },
		procedure{"kill the primary", g.killPrimary},
		procedure{"change the passwords", func() {
			g.sh(`sed -Ei '/PASSWORD|SECRET_KEY|TOKEN/s/=/=new/' .env`)
			g.sh(steps[2])
			g.useEnvFile()
		}},
	)
}

// useEnvFile expects the credentials in .env to replace all earlier ones.
func (g *dockerGuide) useEnvFile() {
	secret := func(name string) string { return g.sh(". ./.env; echo $LEASEMQ_" + name) }
	g.usePassword(secret("APP_PASSWORD"))
	g.useKey("app", secret("SQS_SECRET_KEY"))
	g.useAdminPassword(secret("ADMIN_PASSWORD"))
	g.useAdminToken(secret("ADMIN_TOKEN"))
}

func (g *dockerGuide) killPrimary() {
	primary := g.await(`for name in mq-a mq-b mq-c; do
	if ` + clusterCompose + `exec $name broker health --primary >&2; then echo $name; fi
done | grep mq`)
	g.sh(clusterCompose + "kill " + primary)
	g.app.verify(g.t)
	g.sh(clusterCompose + "up --wait")
}

func (g *dockerGuide) checkComposeFiles() {
	for file, count := range map[string]int{"compose.yaml": 1, "cluster.yaml": 3, "database.yaml": 2} {
		config := "LEASEMQ_DATABASE_URL=postgres://db/leasemq docker compose -f " + file + " config"
		for _, name := range []string{"ADMIN_PASSWORD", "ADMIN_TOKEN", "APP_PASSWORD", "SQS_SECRET_KEY"} {
			g.expectFailure("LEASEMQ_"+name+"= "+config, name)
		}
		var project struct {
			Services map[string]struct{ Ports, Volumes []map[string]any }
		}
		noError(g.t, yaml.Unmarshal([]byte(g.sh(config)), &project))
		if len(project.Services) != count {
			g.t.Errorf("%s has %d services, want %d", file, len(project.Services), count)
		}
		for name, service := range project.Services {
			expectText(g.t, fmt.Sprint(service.Volumes), "target:/data ", "target:/etc/leasemq ")
			for _, port := range service.Ports {
				if port["host_ip"] != "127.0.0.1" {
					g.t.Errorf("%s: %s publishes %v to other machines", file, name, port)
				}
			}
		}
	}
}
