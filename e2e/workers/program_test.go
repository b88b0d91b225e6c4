//go:build unix

package workers

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// programs are the processes that run the workers. Each runs many workers, because they mostly sleep.
//
// A program reads one command per line:
//
//	NAME start LIBRARY MODE ADDRESS REPLIES MILLISECONDS QUEUE...
//	NAME close WAY    close the client in order, and open a new one
//	NAME hurry        stop sleeping during jobs
//	NAME stop         close the client
//
// It prints one event per line:
//
//	NAME connected    also after a reconnect, and only once the library has returned from subscribing
//	NAME job NUMBER
//	NAME closed
//	NAME disconnected REASON
//
// A job's body is "NAME NUMBER PADDING". Its reply is "NAME NUMBER", and goes to the queue or topic "replies".
type programs struct {
	inputs    map[string]io.Writer // by library
	recorders sync.Map             // maps names to recorders
	lastID    atomic.Int64
}

// recorder receives the events of a worker or an idle client.
type recorder interface{ record(event string) }

// interpreters are the paths of the programs that have the client libraries.
type interpreters struct{ stompPython, mqttPython, botoPython, node string }

func findInterpreters(t *testing.T) interpreters {
	found := interpreters{
		stompPython: harness.Program(t, "LEASEMQ_PYTHON_STOMP", "/usr/bin/python3"),
		mqttPython:  harness.Program(t, "LEASEMQ_PYTHON_MQTT", "/usr/bin/python3"),
		botoPython:  harness.Program(t, "LEASEMQ_PYTHON_NEW", filepath.Join("..", "..", ".cache", "venv", "bin", "python")),
		node:        harness.Program(t, "LEASEMQ_NODE", "node"),
	}
	harness.NeedModule(t, found.stompPython, "stomp")
	harness.NeedModule(t, found.mqttPython, "paho.mqtt.client")
	harness.NeedModule(t, found.botoPython, "boto3")
	harness.NeedPackage(t, "@stomp/stompjs")
	harness.NeedPackage(t, "mqtt")
	return found
}

func startPrograms(t *testing.T) *programs {
	found := findInterpreters(t)
	p := new(programs)
	script := testdata(t, "workers.py")
	module := testdata(t, "workers.mjs")
	java := p.start(t, javaCommand(t, "workers", "Workers.java")...)
	p.inputs = map[string]io.Writer{
		"stomp.py":    p.start(t, found.stompPython, script),
		"paho-python": p.start(t, found.mqttPython, script),
		"boto3":       p.start(t, found.botoPython, script),
		"stompjs":     p.start(t, found.node, module),
		"mqtt.js":     p.start(t, found.node, module),
		"paho-java":   java,
		"activemq":    java,
		"qpid":        java,
	}
	return p
}

// start starts a program, passes its events to the workers, and returns its input.
func (p *programs) start(t *testing.T, command ...string) io.Writer {
	cmd := exec.CommandContext(t.Context(), command[0], command[1:]...)
	cmd.Dir = t.TempDir()                          // Paho for Java keeps its sessions there
	cmd.Env = harness.ClientEnv(new(harness.Node)) // each worker names its own endpoint
	// Linux shares CPU time among sessions, so busy brokers cannot make a worker miss its heart-beats.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) } // includes its children
	log, err := os.CreateTemp(t.ArtifactDir(), filepath.Base(command[0])+"-*.log")
	must(t, err)
	defer log.Close()
	cmd.Stderr = log
	input, err := cmd.StdinPipe()
	must(t, err)
	output, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())

	var reading sync.WaitGroup
	t.Cleanup(reading.Wait)
	reading.Go(func() {
		for lines := bufio.NewScanner(output); lines.Scan(); {
			name, event, _ := strings.Cut(lines.Text(), " ")
			p.record(name, event)
		}
		err := cmd.Wait()
		if t.Context().Err() == nil {
			text, _ := os.ReadFile(log.Name())
			t.Errorf("%q exited: %v\n%s", command, err, text)
		}
	})
	return input
}

// record passes an event to the named recorder.
func (p *programs) record(name, event string) {
	if r, ok := p.recorders.Load(name); ok {
		r.(recorder).record(event)
	}
}

// newWorker returns a worker that has not been started.
func (p *programs) newWorker(v variant, op operation, e endpoint) *worker {
	w := &worker{
		variant: v, workload: v.backlog(op, e), endpoint: e, name: fmt.Sprint("worker", p.lastID.Add(1)), input: p.inputs[v.library],
		handled: map[int]bool{}, replied: map[int]bool{}, dead: map[int]bool{},
	}
	p.recorders.Store(w.name, w)
	return w
}

// javaCommand returns the command that runs a source file with a set of libraries from .ci/jars.txt.
func javaCommand(t *testing.T, set, source string, args ...string) []string {
	jars, err := filepath.Abs(filepath.Join("..", "..", ".cache", "jars", set))
	must(t, err)
	if _, err := os.Stat(filepath.Join(jars, "stamp")); err != nil {
		tier.Missing(t, "Java libraries are missing (.ci/workers downloads them): %v", err)
	}
	return append([]string{
		harness.Program(t, "LEASEMQ_JAVA", "java"), "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC",
		"-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", filepath.Join(jars, "*"), testdata(t, source),
	}, args...)
}

func testdata(t *testing.T, name string) string {
	path, err := filepath.Abs(filepath.Join("testdata", name))
	must(t, err)
	return path
}
