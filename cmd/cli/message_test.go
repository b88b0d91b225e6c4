package cli

import (
	"bytes"
	"context"
	"encoding/json/v2"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// The fake admin API answers the first attempt of each request with a not_primary error, as a broker does during a
// failover.
func TestReceiveRetriesDuringFailover(t *testing.T) {
	requests := map[string]int{}
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		operation := r.URL.Path[strings.LastIndexByte(r.URL.Path, '/')+1:]
		requests[operation]++
		switch {
		case requests[operation] == 1:
			w.WriteHeader(http.StatusServiceUnavailable)
			fmt.Fprint(w, `{"error":{"code":"not_primary","message":"node is not primary"}}`)
		case operation == "receive":
			fmt.Fprint(w, `{"messages":[{"id":"1","body":"kept","receipt":"r"}]}`)
		default:
			fmt.Fprint(w, `{"results":[{}]}`)
		}
	}))
	defer api.Close()
	var out, errs bytes.Buffer
	code := run(t.Context(), []string{"receive", "orders", "--count", "1", "--admin", api.URL}, command.Streams{In: strings.NewReader(""), Out: &out, Err: &errs})
	if code != command.ExitOK || out.String() != "kept\n" || requests["settle"] != 2 {
		t.Errorf("exit code %d, stdout %q, stderr %q, %d settle requests; want 0, the message and 2 requests", code, &out, &errs, requests["settle"])
	}
}

func TestInterruptedCommandIsReported(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var errs bytes.Buffer
	code := run(ctx, []string{"queue", "ls"}, command.Streams{In: strings.NewReader(""), Out: io.Discard, Err: &errs})
	if want := "broker queue ls: interrupted\n"; code != command.ExitError || errs.String() != want {
		t.Errorf("exit code %d, stderr %q; want %d, %q", code, &errs, command.ExitError, want)
	}
}

func TestReceiveTimeoutLimitsFailoverRetries(t *testing.T) {
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
		fmt.Fprint(w, `{"error":{"code":"not_primary","message":"node is not primary"}}`)
	}))
	defer api.Close()
	code := run(t.Context(), []string{"receive", "orders", "--timeout", "1ms", "--admin", api.URL}, command.Streams{In: strings.NewReader(""), Out: io.Discard, Err: io.Discard})
	if code != command.ExitNotPrimary {
		t.Errorf("receive exits with %d, want %d", code, command.ExitNotPrimary)
	}
}

func TestExportFailsAfterSkippingDamagedMessages(t *testing.T) {
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.FormValue("after") == "" {
			fmt.Fprint(w, `{"messages":[],"examined":2,"damaged":2,"next":"x"}`)
		} else {
			fmt.Fprint(w, `{"messages":[{"body":"kept"}],"examined":1}`)
		}
	}))
	defer api.Close()
	var out, errs bytes.Buffer
	code := run(t.Context(), []string{"queue", "export", "q", "--admin", api.URL}, command.Streams{In: strings.NewReader(""), Out: &out, Err: &errs})
	if code != command.ExitError || !strings.Contains(out.String(), "kept") || !strings.Contains(errs.String(), "skipped 2 damaged") {
		t.Errorf("exit code %d, stdout %q, stderr %q; want %d, the message and a warning", code, &out, &errs, command.ExitError)
	}
}

func TestPubAtSendsTheRemainingTime(t *testing.T) {
	var req adminapi.PublishRequest
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := json.UnmarshalRead(r.Body, &req); err != nil {
			t.Error(err)
		}
		fmt.Fprint(w, `{"messages":[]}`)
	}))
	defer api.Close()
	due := time.Now().Add(48 * time.Hour).In(time.FixedZone("", 5*60*60))
	args := []string{"pub", "q", "--lines", "--at", due.Format(time.RFC3339Nano), "--admin", api.URL}
	var errs bytes.Buffer
	code := run(t.Context(), args, command.Streams{In: strings.NewReader("a\nb\n"), Out: io.Discard, Err: &errs})
	if code != command.ExitOK || len(req.Messages) != 2 {
		t.Fatalf("exit code %d, stderr %q, request %+v; want 0 and two messages", code, &errs, req)
	}
	for _, m := range req.Messages {
		if delay := time.Duration(*m.Delay); delay < time.Until(due)-time.Millisecond || delay > 48*time.Hour {
			t.Errorf("got the delay %v, want just under 48h", delay)
		}
	}
}
