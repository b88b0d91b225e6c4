package deploy

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// containerPrefix is the start of every container's IP address. It lies in the range reserved by RFC 2544.
const containerPrefix = "198.18.79."

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// toolOutput runs a program in the repository root and returns its standard output. An error fails the test.
func toolOutput(t *testing.T, name string, args ...string) string {
	t.Helper()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir, cmd.Stderr = root, &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s %q: %v\n%s%s", name, args, err, out, &stderr)
	}
	return strings.TrimSpace(string(out))
}

// putFile writes a file, and creates its directory if necessary.
func putFile(t *testing.T, path string, content []byte, mode os.FileMode) {
	t.Helper()
	noError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	noError(t, os.WriteFile(path, content, mode))
}

// image is a container image built from deploy/Dockerfile.
type image struct {
	t       *testing.T
	storage string
	config  imageConfig
}

type imageConfig struct {
	User         string         `json:"User"`
	WorkingDir   string         `json:"WorkingDir"`
	Env          []string       `json:"Env"`
	Entrypoint   []string       `json:"Entrypoint"`
	ExposedPorts map[string]any `json:"ExposedPorts"`
	Volumes      map[string]any `json:"Volumes"`
	Healthcheck  struct {
		Test []string `json:"Test"`
	} `json:"Healthcheck"`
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

// buildImage builds the Dockerfile's final stage.
func buildImage(t *testing.T) *image {
	t.Helper()
	stage, dir := buildStageOutput(t), t.TempDir()
	dockerfile, err := os.ReadFile(root + "/deploy/Dockerfile")
	noError(t, err)
	putFile(t, dir+"/Dockerfile", dockerfile[bytes.LastIndex(dockerfile, []byte("\nFROM ")):], 0o644)

	im := &image{t: t, storage: t.TempDir()}
	im.buildah("build", "--isolation", "chroot", "--format", "docker", "--build-context", "build="+stage, "-t", "leasemq", dir)
	var inspected struct {
		Docker struct{ Config imageConfig } `json:"Docker"`
	}
	noError(t, yaml.Unmarshal([]byte(im.buildah("inspect", "--type", "image", "leasemq")), &inspected))
	im.config = inspected.Docker.Config
	return im
}

func (im *image) buildah(args ...string) string {
	im.t.Helper()
	storage := []string{"--storage-driver", "vfs", "--root", im.storage + "/root", "--runroot", im.storage + "/run"}
	return toolOutput(im.t, "buildah", append(storage, args...)...)
}

// container is a copy of the image's file system, plus the settings with which its processes run. Its files persist
// across restarts, like those of a volume.
type container struct {
	t         *testing.T
	name      string // name in buildah
	rootfs    string
	namespace string
	address   string
	user      string
	workDir   string
	env       map[string]string
	command   []string
	ready     []string // command that succeeds if the container is ready
	process   *harness.Node
}

// newContainer creates a container with the image's defaults, attached to node i of the network.
func (im *image) newContainer(t *testing.T, network *harness.LAN, i int) *container {
	t.Helper()
	c := &container{
		t: t, name: im.buildah("from", "--pull-never", "leasemq"), namespace: network.Names[i], address: network.Address(i),
		user: im.config.User, workDir: im.config.WorkingDir, env: map[string]string{},
		command: slices.Clone(im.config.Entrypoint), ready: im.config.Healthcheck.Test[1:],
	}
	c.rootfs = im.buildah("mount", c.name)
	noError(t, os.MkdirAll(c.rootfs+"/proc", 0o755))
	for _, variable := range im.config.Env {
		name, value, _ := strings.Cut(variable, "=")
		c.env[name] = value
	}
	return c
}

// enter returns a command line that runs args in the container, as its user and with only its environment. Each
// wrapper replaces itself with the next one, so signals reach the program directly.
func (c *container) enter(args []string) []string {
	unshare, err := exec.LookPath("unshare")
	noError(c.t, err)
	line := []string{"ip", "netns", "exec", c.namespace, "env", "-i"}
	for _, name := range slices.Sorted(maps.Keys(c.env)) {
		line = append(line, name+"="+c.env[name])
	}
	uid, gid, _ := strings.Cut(c.user, ":")
	return slices.Concat(line, []string{unshare, "--mount-proc", "--root", c.rootfs, "--wd", c.workDir, "--setgid", gid, "--setuid", uid, "--"}, args)
}

func (c *container) start() {
	process := harness.SpawnCommand(c.t, c.enter(c.command))
	c.process = process
	c.t.Cleanup(func() {
		if c.t.Failed() {
			c.t.Logf("log of %s:\n%s", c.address, process.Log)
		}
	})
}

// exec runs a command in the container, like "docker exec".
func (c *container) exec(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), harness.StartTimeout)
	defer cancel()
	line := c.enter(args)
	out, err := exec.CommandContext(ctx, line[0], line[1:]...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%q in %s: %w: %s", args, c.address, err, out)
	}
	return string(out), err
}

// await repeats a command in the container until the command succeeds.
func (c *container) await(args ...string) {
	c.t.Helper()
	eventually(c.t, func() error {
		c.process.RequireAlive()
		_, err := c.exec(args...)
		return err
	})
}

func TestImage(t *testing.T) {
	im := buildImage(t)
	network := harness.NewLAN(t, containerPrefix, 1)

	t.Run("refuses to serve without authentication", func(t *testing.T) {
		c := im.newContainer(t, network, 0)
		if out, err := c.exec(c.command...); err == nil || !strings.Contains(out, "without authentication") {
			t.Errorf("the broker did not refuse to start: %v\n%s", err, out)
		}
		if _, err := c.exec(c.ready...); err == nil {
			t.Error("the health check passes without a broker")
		}
	})

	t.Run("serves every protocol as a non-root user", func(t *testing.T) {
		c := im.newContainer(t, network, 0)
		im.buildah("run", "--isolation", "chroot", c.name, "broker", "version")
		c.command = append(c.command, "--dev")
		c.env["BROKER_QUEUES"] = "{orders: {}}"
		c.env["BROKER_OPENWIRE_LISTEN"], c.env["BROKER_AMQP_LISTEN"] = ":61616", ":5672"
		c.start()
		c.await(c.ready...)
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", c.process.PID()))
		noError(t, err)
		if bytes.Contains(status, []byte("\nUid:\t0\t")) {
			t.Error("the broker runs as root")
		}
		for port := range im.config.ExposedPorts {
			(client{}).dial(t, c.address+":"+strings.TrimSuffix(port, "/tcp"))
		}
		app := client{ports: defaultPorts()}
		app.sendOnEachProtocol(t, c)
		if code := c.process.Stop(); code != 0 {
			t.Errorf("exit code after SIGTERM is %d", code)
		}
		if files, _ := os.ReadDir(c.rootfs + "/data"); len(files) == 0 || im.config.Volumes["/data"] == nil {
			t.Errorf("the data is not in a volume: /data has %d files, and the volumes are %v", len(files), im.config.Volumes)
		}
		c.start()
		c.await(c.ready...)
		app.receiveAll(t, c)
	})

	t.Run("replaces ElasticMQ in GitHub Actions", func(t *testing.T) {
		const file = "deploy/ci/github-actions.yaml"
		toolOutput(t, "actionlint", file)
		var workflow struct {
			Jobs map[string]struct {
				Services map[string]struct{ Env map[string]string }
			}
		}
		noError(t, yaml.Unmarshal([]byte(toolOutput(t, "cat", file)), &workflow))
		c := im.newContainer(t, network, 0)
		maps.Copy(c.env, workflow.Jobs["test"].Services["sqs"].Env)
		c.start()
		c.await(c.ready...)
		c.await("broker", "queue", "show", "jobs.fifo")
		app := client{ports: defaultPorts()}
		app.sendOnEachProtocol(t, c)
		app.receiveAll(t, c)
	})
}
