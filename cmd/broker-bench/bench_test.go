package main

import (
	"bytes"
	"encoding/json"
	"io"
	"strings"
	"testing"

	"github.com/leasemq/broker/cmd/cli/bench"
)

// runBench runs "broker bench ARGS -o json" in this process.
func runBench(t *testing.T, args ...string) (code int, res bench.Result, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	code = run(t.Context(), append(args, "-o", "json"), &out, &errs)
	if out.Len() > 0 {
		if err := json.Unmarshal(out.Bytes(), &res); err != nil {
			t.Fatalf("result %s: %v", out.Bytes(), err)
		}
	}
	return code, res, errs.String()
}

func TestBenchCoreCountsEveryMessage(t *testing.T) {
	for _, args := range [][]string{
		{"--batch", "10"},
		{"--batch", "1", "--memory"},
		{"--batch", "7", "--fifo", "--queues", "2"},
		{"--sync-marks", "--sync", "interval"},
	} {
		t.Run(strings.Join(args, " "), func(t *testing.T) {
			args := append([]string{"core", "--count", "999", "--producers", "4", "--consumers", "4", "--queues", "4"}, args...)
			code, res, stderr := runBench(t, args...)
			if code != exitOK {
				t.Fatalf("exit code %d: %s", code, stderr)
			}
			if res.Messages != 999 || res.Check == nil || res.Check.Sent != 999 || res.Check.Received != 999 || !res.Clean() {
				t.Errorf("got %d messages, %+v", res.Messages, res.Check)
			}
			if len(res.Steps) != 3 || res.Steps[0].Latency.Count == 0 || res.Cost.Process <= 0 {
				t.Errorf("steps %+v, cost %+v", res.Steps, res.Cost)
			}
		})
	}
}

func TestBenchCoreModesReport(t *testing.T) {
	small := []string{"core", "--producers", "2", "--consumers", "2", "--queues", "2"}
	t.Run("pipelined", func(t *testing.T) {
		code, res, stderr := runBench(t, append(small, "--mode", "pipelined", "--count", "5000")...)
		if code != exitOK || res.Messages != 5000 || res.Storage == nil || res.Storage.WAL == 0 {
			t.Errorf("exit code %d, %d messages, %+v: %s", code, res.Messages, res.Storage, stderr)
		}
	})
	t.Run("steady", func(t *testing.T) {
		// On a machine that does something else, nothing may come to its end within
		// the measured time: then it is too short.
		for _, duration := range []string{"300ms", "3s", "30s"} {
			code, res, stderr := runBench(t, append(small, "--mode", "steady", "--rate", "2000", "--live", "50ms", "--warmup", "10ms", "--duration", duration)...)
			if code != exitOK || !res.Clean() {
				t.Fatalf("exit code %d, %d messages, %+v: %s", code, res.Messages, res.Check, stderr)
			}
			if res.Messages > 0 {
				return
			}
		}
		t.Error("no message is counted, however long the time")
	})
}

func TestBenchTellsWhyItDoesNotRun(t *testing.T) {
	for _, tt := range []struct {
		code int
		word string
		args []string
	}{
		{exitUsage, "sideways", []string{"core", "--mode", "sideways"}},
		{exitUsage, "0 producers", []string{"core", "--producers", "0"}},
		{exitUsage, "body size 1", []string{"core", "--size", "1"}},
		{exitUsage, "often", []string{"core", "--sync", "often"}},
		{exitUsage, "batch of 11", []string{"sqs", "--batch", "11", "--memory"}},
		{exitUsage, "body size 1", []string{"sqs", "--size", "1", "--memory"}},
		{exitUsage, "must be http://host:port", []string{"sqs", "--target", "127.0.0.1"}},
		{exitCannotConnect, "connect", []string{"sqs", "--target", "http://127.0.0.1:1"}},
	} {
		if code, _, stderr := runBench(t, tt.args...); code != tt.code || !strings.Contains(stderr, tt.word) {
			t.Errorf("%v: exit code %d, want %d: %s", tt.args, code, tt.code, stderr)
		}
	}
}

func TestBenchSQSCountsEveryMessage(t *testing.T) {
	for _, args := range [][]string{
		{"--batch", "1"},
		{"--batch", "10"},
		{"--batch", "1", "--protocol", "query"},
		{"--batch", "10", "--protocol", "query", "--fifo"},
		{"--batch", "3", "--fifo", "--groups", "2"},
		{"--rate", "5000"},
		{"--access-key", "AKIDEXAMPLE", "--secret-key", "wJalr/+", "--region", "eu-west-1"},
		{"--access-key", "AKIDEXAMPLE", "--secret-key", "wJalr/+", "--protocol", "query", "--batch", "10"},
		{"--batch", "10", "--backlog"},
		{"--batch", "10", "--backlog", "--fifo", "--groups", "40", "--hold", "300", "--wait", "0"},
	} {
		t.Run(strings.Join(args, " "), func(t *testing.T) {
			args := append([]string{"sqs", "--memory", "--count", "555", "--senders", "4", "--receivers", "4", "--queues", "2"}, args...)
			code, res, stderr := runBench(t, args...)
			if code != exitOK {
				t.Fatalf("exit code %d: %s", code, stderr)
			}
			if res.Messages != 555 || res.Check == nil || res.Check.Received != 555 || !res.Clean() {
				t.Errorf("got %d messages, %+v", res.Messages, res.Check)
			}
		})
	}
}

func TestBenchTellsWhatIsWrongWithItsFlags(t *testing.T) {
	for _, args := range [][]string{
		{"sqs", "--target", "ftp://x"},
		{"sqs", "--batch", "11"},
		{"sqs", "--senders", "1", "--queues", "2"},
		{"sqs", "--protocol", "soap"},
		{"sqs", "--size", "3"},
		{"sqs", "--duration", "0"},
		{"sqs", "--access-key", "a"},
		{"sqs", "--secret-key", "a"},
		{"sqs", "--access-key", "a/b", "--secret-key", "a"},
		{"sqs", "--backlog"},
		{"sqs", "--hold", "1", "--count", "1"},
		{"stomp", "--target", "127.0.0.1"},
		{"stomp", "--window", "0"},
		{"mqtt", "--target", "127.0.0.1"},
		{"mqtt", "--qos", "3"},
		{"core", "--sync", "sometimes"},
		{"core", "--mode", "backlog", "--memory"},
		{"core", "--queues", "0"},
	} {
		if code, _, stderr := runBench(t, args...); code != exitError && code != exitUsage || stderr == "" {
			t.Errorf("%v: exit code %d, %q", args, code, stderr)
		}
	}
}

func TestBenchTableIsForReaders(t *testing.T) {
	var out bytes.Buffer
	code := run(t.Context(), []string{"core", "--memory", "--count", "100", "--producers", "1", "--consumers", "1", "--queues", "1"},
		&out, io.Discard)
	if code != exitOK {
		t.Fatalf("exit code %d", code)
	}
	for _, want := range []string{"MESSAGES/S", "P99.9", "delete", "CPU a message", "100 sent, 100 received, 0 lost"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the table lacks %q:\n%s", want, out.String())
		}
	}
}
