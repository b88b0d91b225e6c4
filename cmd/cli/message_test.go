package cli

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// TestSubGoesOnWithTheNextPrimary: each of its requests is refused at first, as it is
// while a standby takes over.
func TestSubGoesOnWithTheNextPrimary(t *testing.T) {
	asked := map[string]int{}
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		what := r.URL.Path[strings.LastIndexByte(r.URL.Path, '/')+1:]
		asked[what]++
		switch {
		case asked[what] == 1:
			w.WriteHeader(http.StatusServiceUnavailable)
			fmt.Fprint(w, `{"error":{"code":"not_primary","message":"node is not primary"}}`)
		case what == "receive":
			fmt.Fprint(w, `{"messages":[{"id":"1","body":"kept","receipt":"r"}]}`)
		default:
			fmt.Fprint(w, `{"results":[{}]}`)
		}
	}))
	defer api.Close()
	var out, errs bytes.Buffer
	code := run(t.Context(), []string{"sub", "orders", "--count", "1", "--admin", api.URL}, streams{in: strings.NewReader(""), out: &out, err: &errs})
	if code != exitOK || out.String() != "kept\n" || asked["settle"] != 2 {
		t.Errorf("sub exits with %d, has printed %q and %q and settled %d times; want 0, the message, and twice", code, &out, &errs, asked["settle"])
	}
}

func TestInterruptedCommandSaysSo(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var errs bytes.Buffer
	code := run(ctx, []string{"queue", "ls"}, streams{in: strings.NewReader(""), out: io.Discard, err: &errs})
	if want := "broker queue ls: interrupted\n"; code != exitError || errs.String() != want {
		t.Errorf("it exits with %d and says %q, want %d and %q", code, &errs, exitError, want)
	}
}

func TestSubWaitsForAPrimaryNoLongerThanAsked(t *testing.T) {
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
		fmt.Fprint(w, `{"error":{"code":"not_primary","message":"node is not primary"}}`)
	}))
	defer api.Close()
	code := run(t.Context(), []string{"sub", "orders", "--wait", "1ms", "--admin", api.URL}, streams{in: strings.NewReader(""), out: io.Discard, err: io.Discard})
	if code != exitNotPrimary {
		t.Errorf("sub exits with %d, want %d", code, exitNotPrimary)
	}
}
