package triggers

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestOperatorsSeeTriggerButNoCredentials(t *testing.T) {
	tier.Integration(t)
	var status atomic.Int64
	status.Store(http.StatusServiceUnavailable)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, password, _ := r.BasicAuth()
		credentials := fmt.Sprintln(r.Header.Get("Api-Key"), password, r.URL.Query().Get("code"))
		if credentials != "header-s3cret url-s3cret query-s3cret\n" {
			t.Errorf("the worker got the credentials %q", credentials)
		}
		code := int(status.Load())
		w.WriteHeader(code)
		if code != http.StatusOK {
			fmt.Fprintf(w, `{"errorType": "Echo", "errorMessage": %q}`, credentials+r.Header.Get("Authorization"))
		}
	}))
	t.Cleanup(server.Close)

	config := "queues:\n" + declare("jobs", 1, "visibility_timeout: 1h")
	path := writeConfig(t, config)
	n := harness.StartNode(t, "--memory", "--config", path, "--log-level", "debug")
	var shown strings.Builder
	expect := func(command string, texts ...string) {
		t.Helper()
		for _, text := range texts {
			await(t, fmt.Sprintf("%q from %q", text, command), func() bool {
				out := harness.CLI(t, n, strings.Fields(command)...)
				shown.WriteString(out)
				return strings.Contains(out, text)
			})
		}
	}

	var trace harness.LogBuffer
	tracer := exec.CommandContext(t.Context(), os.Getenv(harness.BrokerVariable),
		"queue", "trace", "jobs", "--duration", "1h", "--admin", "http://"+n.Admin)
	tracer.Stdout = &trace
	tracer.Stderr = &trace
	noError(t, tracer.Start())
	t.Cleanup(func() { _ = tracer.Wait() }) // reports that it was killed

	send(t, n, "jobs", numbered("jobs", 1))
	url := "http://ann:url-s3cret@" + server.Listener.Addr().String() + "/run?code=query-s3cret"
	reload(t, n, path, config+fmt.Sprintf("triggers: [{queue: jobs, url: %q, format: lambda, headers: Api-Key=header-s3cret}]", url))
	expect("queue explain jobs", server.URL+" is unreachable", "status 503")
	expect("queue consumers jobs", "trigger", "LAST-ERROR", "status 503")
	await(t, "the trace to start", func() bool { return strings.Contains(trace.String(), "trigger") })

	status.Store(http.StatusBadGateway)
	awaitEmpty(t, n, "jobs")
	expect("queue explain jobs -o json", "trigger_failing", "Echo")
	expect("queue consumers jobs", "the function failed")
	expect("queue peek dead-jobs -o json", "Echo")

	status.Store(http.StatusOK)
	send(t, n, "jobs", numbered("jobs", 1))
	awaitEmpty(t, n, "jobs")
	for _, step := range []string{"delivered", "returned", "dead-lettered", "acknowledged"} {
		await(t, step+" in the trace", func() bool { return strings.Contains(trace.String(), step) })
	}
	for _, result := range []string{"failure", "success"} {
		if calls := metric(t, n, fmt.Sprintf(`broker_trigger_calls_total{queue="jobs",result=%q}`, result)); calls != 1 {
			t.Errorf("%d calls with the result %s, want 1", calls, result)
		}
	}
	calls := metric(t, n, "broker_trigger_calls_total")
	if timed := metric(t, n, `broker_trigger_call_seconds_count{queue="jobs"}`); timed != calls || calls < 3 {
		t.Errorf("%d calls have a duration, of %d; want all of at least 3", timed, calls)
	}

	await(t, "the connection's counts", func() bool {
		var list []adminapi.Connection
		noError(t, json.Unmarshal([]byte(harness.CLI(t, n, "connection", "ls", "--protocol", "trigger", "-o", "json")), &list))
		counts := list[0].Traffic
		return counts.Delivered == int64(calls) && counts.Acknowledged == 1 && counts.Rejected == int64(calls-1)
	})

	expect("status -o json", "{")
	expect("connection ls -o json", "trigger")
	settings := harness.RunAtRoot(t, os.Getenv(harness.BrokerVariable), "config", "show", "--config", path)
	if !strings.Contains(settings, server.Listener.Addr().String()) {
		t.Errorf("config show lacks the trigger:\n%s", settings)
	}
	basic := base64.StdEncoding.EncodeToString([]byte("ann:url-s3cret"))
	for line := range strings.Lines(shown.String() + settings + trace.String() + n.Log.String()) {
		if strings.Contains(line, "s3cret") || strings.Contains(line, basic) {
			t.Errorf("a credential appears in: %s", line)
		}
	}
}
