package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/leasemq/broker"
)

// TestMain makes the "broker" command in test scripts run this test binary.
func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){"broker": func() { Main(broker.Standard()...) }})
}

func TestScripts(t *testing.T) {
	files, err := filepath.Glob("testdata/script/*.txtar")
	if err != nil {
		t.Fatal(err)
	}
	if testing.Short() { // scripts are slow because every command starts a process
		files = []string{"testdata/script/serve.txtar", "testdata/script/stomp.txtar", "testdata/script/usage.txtar"}
	}
	testscript.Run(t, testscript.Params{
		Files:               files,
		RequireExplicitExec: true,
		Setup: func(env *testscript.Env) error {
			// Disable the race detector's one-second sleep at process exit.
			env.Setenv("GORACE", "atexit_sleep_ms=0")
			env.Setenv("BROKER_STOMP_LISTEN", ":0") // use a free port, because scripts run in parallel
			env.Setenv("BROKER_STOMP_WS_LISTEN", ":0")
			env.Setenv("BROKER_MQTT_LISTEN", ":0")
			env.Setenv("BROKER_MQTT_WS_LISTEN", ":0")
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"cluster": cluster,
			"durable": durable,
			"exits":   exits,
			"ports":   ports,
		},
	})
}

// durable implements the script command "durable CLIENT-ID NAME", which creates a durable STOMP subscription to the
// topic NAME and then disconnects.
func durable(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 2 {
		ts.Fatalf("usage: durable CLIENT-ID NAME")
	}
	conn, err := net.Dial("tcp", ts.Getenv("STOMP"))
	ts.Check(err)
	defer conn.Close()
	_, err = fmt.Fprintf(conn, "CONNECT\naccept-version:1.2\nhost:/\nclient-id:%s\n\n\x00"+
		"SUBSCRIBE\nid:1\ndestination:/topic/%[2]s\nactivemq.subscriptionName:%[2]s\n\n\x00"+
		"DISCONNECT\nreceipt:1\n\n\x00", args[0], args[1])
	ts.Check(err)
	frames, err := io.ReadAll(conn)
	ts.Check(err)
	if !strings.Contains(string(frames), "RECEIPT") {
		ts.Fatalf("got the frames %q, want a receipt", frames)
	}
}

// exits implements the script command "exits CODE COMMAND...", which runs a program and checks its exit code. The
// script can then check the program's output with testscript's "stdout" and "stderr" commands.
func exits(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: exits CODE COMMAND [ARG...]")
	}
	want, err := strconv.Atoi(args[0])
	ts.Check(err)
	got := 0
	if err := ts.Exec(args[1], args[2:]...); err != nil {
		exit := (*exec.ExitError)(nil)
		if !errors.As(err, &exit) {
			ts.Fatalf("%s: %v", strings.Join(args[1:], " "), err)
		}
		got = exit.ExitCode()
	}
	if got != want {
		ts.Fatalf("%s exits with %d, want %d", strings.Join(args[1:], " "), got, want)
	}
}

// portsPoll is how often a script checks whether the broker has written its --ports-file.
const portsPoll = 5 * time.Millisecond

// ports implements the script command "ports FILE", which waits for a broker to start and sets BROKER_ADMIN,
// ADMIN_TLS, SQS and STOMP to its addresses.
func ports(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) != 1 {
		ts.Fatalf("usage: ports FILE")
	}
	file := ts.MkAbs(args[0])
	ticker := time.NewTicker(portsPoll)
	defer ticker.Stop()
	timeout := time.After(time.Minute)
	var content []byte
	for {
		var err error
		content, err = os.ReadFile(file)
		if err == nil {
			break
		}
		if !errors.Is(err, fs.ErrNotExist) {
			ts.Fatalf("%v", err)
		}
		select {
		case <-ticker.C:
		case <-timeout:
			ts.Fatalf("timed out waiting for the broker to write its ports file")
		}
	}
	// The broker writes the file atomically, so this read cannot have returned partial JSON.
	var addrs map[string]string
	ts.Check(json.Unmarshal(content, &addrs))
	ts.Setenv("BROKER_ADMIN", "http://"+addrs["admin"])
	_, tlsPort, _ := net.SplitHostPort(addrs["admin_tls"]) // most scripts have no such listener
	ts.Setenv("ADMIN_TLS", "https://127.0.0.1:"+tlsPort)
	ts.Setenv("STOMP", addrs["stomp"])
	ts.Setenv("SQS", "http://"+addrs["sqs"])
}
