package triggers

import (
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

const installed = "../../.cache/lambda/"

// functionCase sends one batch to a function in testdata/lambda.
type functionCase struct {
	name      string
	handler   string // "go", or a Python handler
	fifo      bool
	bodies    []string // in a FIFO queue, "other" has a group of its own
	dead      []string // all other messages must be deleted
	lastError string
	repeats   int // calls after the first
}

func TestEmulator(t *testing.T) {
	tier.Slow(t)
	succeeds := func(handler, body string) functionCase {
		return functionCase{name: body, handler: handler, bodies: []string{body}}
	}
	fails := func(handler, body, lastError string) functionCase {
		c := succeeds(handler, body)
		c.dead = c.bodies
		c.lastError = lastError
		return c
	}
	bad := []string{"bad"}
	mixed := []string{"first", "bad", "later", "other"}
	for _, c := range []functionCase{
		succeeds("handler.plain", "nothing"),
		succeeds("handler.plain", "string"),
		succeeds("handler.plain", "object"),
		fails("handler.plain", "raise", "ValueError: on purpose"),
		fails("handler.plain", "not JSON", "Runtime.MarshalError"),
		fails("handler.plain", "sleep", "Task timed out"),
		fails("handler.plain", "exit", "Runtime.ExitError"),
		fails("missing.plain", "nothing", "Runtime.ImportModuleError"),
		{
			name: "all fail", handler: "handler.batch", bodies: []string{"bad", "bad"}, dead: []string{"bad", "bad"},
			lastError: "BatchProcessingError",
		},
		{name: "partial", handler: "handler.batch", bodies: mixed, dead: bad, lastError: "1 of 4"},
		{name: "partial", handler: "handler.fifo", fifo: true, bodies: mixed, dead: bad, lastError: "2 of 4", repeats: 1},
		succeeds("handler.batch", "attributes"),
		succeeds("handler.batch", "extend"),
		{name: "delete", handler: "handler.batch", bodies: []string{"delete and fail", "other"}, lastError: "1 of 2"},
		{
			name: "change and fail", handler: "handler.batch", bodies: []string{"change and fail", "other"},
			dead: []string{"change and fail"}, lastError: "1 of 2",
		},

		succeeds("go", "attributes"),
		fails("go", "raise", "on purpose"),
		fails("go", "panic", "on purpose"),
		fails("go", "sleep", "Task timed out"),
		fails("go", "exit", "Runtime.ExitError"),
		{name: "partial", handler: "go", bodies: mixed, dead: bad, lastError: "1 of 4"},
		// This handler reports success for "later", which must return all the same.
		{name: "partial FIFO", handler: "go", fifo: true, bodies: mixed, dead: bad, lastError: "1 of 4", repeats: 1},
	} {
		t.Run(c.handler+"/"+c.name, c.run)
	}
}

func (c functionCase) run(t *testing.T) {
	t.Parallel()
	queue := "jobs"
	if c.fifo {
		queue += ".fifo"
	}
	config := "queues:\n" + declare(queue, 1, "visibility_timeout: 1h")
	path := writeConfig(t, config)
	n := harness.StartNode(t, "--memory", "--config", path)
	send(t, n, queue, c.messages())

	// The trigger comes last, so that its first batch has all messages.
	url := c.startEmulator(t, n)
	reload(t, n, path, config+fmt.Sprintf("triggers: [{queue: %s, url: %q, format: lambda}]", queue, url))
	awaitEmpty(t, n, queue)
	await(t, "the calls to end", func() bool { return metric(t, n, "broker_trigger_calls_total") > c.repeats })

	// The function's own words may quote a message, so only the explanation has them.
	report := harness.CLI(t, n, "queue", "consumers", queue) + harness.CLI(t, n, "queue", "explain", queue)
	if dead := deadLetters(t, n, queue); !slices.Equal(dead, c.dead) {
		t.Errorf("dead letters are %q, want %q\n%s", dead, c.dead, report)
	}
	if !strings.Contains(report, c.lastError) {
		t.Errorf("the last error lacks %q:\n%s", c.lastError, report)
	}
	if calls := metric(t, n, "broker_trigger_calls_total"); calls != 1+c.repeats {
		t.Errorf("%d calls, want %d", calls, 1+c.repeats)
	}
}

func (c functionCase) messages() (all []harness.SQSSend) {
	for _, body := range c.bodies {
		m := harness.SQSSend{MessageBody: body}
		if c.fifo {
			m.MessageGroupId = fmt.Sprint(body == "other")
			m.MessageDeduplicationId = body
		}
		if body == "attributes" {
			m.MessageAttributes = map[string]harness.SQSAttribute{
				"text":   {DataType: "String", StringValue: "grün"},
				"binary": {DataType: "Binary", BinaryValue: []byte{0, 0xff}},
			}
		}
		all = append(all, m)
	}
	return all
}

// startEmulator runs the handler with n as its SQS endpoint, and returns the function's URL.
func (c functionCase) startEmulator(t *testing.T, n *harness.Node) string {
	addresses := clustertest.FreeAddresses(t, 2)
	cmd := exec.CommandContext(t.Context(), harness.Program(t, "LEASEMQ_LAMBDA_RIE", installed+"aws-lambda-rie"),
		"--runtime-interface-emulator-address", addresses[0], "--runtime-api-address", addresses[1])
	if c.handler == "go" {
		cmd.Args = append(cmd.Args, harness.Program(t, "LEASEMQ_LAMBDA_GO", installed+"handler"))
	} else {
		python := harness.Program(t, "LEASEMQ_LAMBDA_PYTHON", installed+"venv/bin/python")
		cmd.Args = append(cmd.Args, python, "-m", "awslambdaric", c.handler)
	}
	cmd.Dir = "testdata/lambda"
	cmd.Env = harness.ClientEnv(n)
	if c.bodies[0] == "sleep" {
		cmd.Env = append(cmd.Env, "AWS_LAMBDA_FUNCTION_TIMEOUT=2")
	}
	var log harness.LogBuffer
	cmd.Stdout = &log
	cmd.Stderr = &log
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // the emulator then stops the runtime
	cmd.WaitDelay = harness.StopTimeout
	noError(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Wait() // reports the signal
		if t.Failed() {
			t.Logf("emulator:\n%s", &log)
		}
	})
	await(t, "the emulator", func() bool {
		conn, err := net.Dial("tcp", addresses[0])
		return err == nil && conn.Close() == nil
	})
	return "http://" + addresses[0] + "/2015-03-31/functions/function/invocations"
}
