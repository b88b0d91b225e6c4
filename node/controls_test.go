package node_test

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/fault"
	"github.com/leasemq/broker/internal/definitions"
)

const (
	advanceRoute = "/clock/advance"
	faultsRoute  = "/faults"
	oneDuplicate = `{"kind":"duplicate","queue":"orders","count":1}`
)

// wantControlResponse posts a body to a route of the admin API and of the SQS port. Success is any status below 300.
func wantControlResponse(t *testing.T, n *broker.Node, route, body string, status int, text string) {
	t.Helper()
	got, response := callAdmin(t, n, "POST", "/api/v1"+route, body)
	if succeeded := got < 300 && status == 200; got != status && !succeeded || !strings.Contains(response, text) {
		t.Errorf("POST %s %s = %d %s, want %d with %q", route, body, got, response, status, text)
	}
	if response := postAWS(t, n, status, "/_leasemq"+route, body); !strings.Contains(response, text) {
		t.Errorf("POST %s %s on the SQS port = %s, want %q", route, body, response, text)
	}
}

func wantNoControls(t *testing.T, n *broker.Node) {
	t.Helper()
	_, listErr := n.Faults()
	for _, err := range []error{
		n.Advance(time.Second), n.AddFault(fault.Rule{Kind: fault.Refuse, Queue: "*"}), listErr, n.ClearFaults(),
	} {
		if !errors.Is(err, core.ErrNoControls) {
			t.Errorf("got %v, want ErrNoControls", err)
		}
	}
	wantControlResponse(t, n, advanceRoute, `{"by":"1s"}`, 404, "--dev")
	wantControlResponse(t, n, faultsRoute, oneDuplicate, 404, "--dev")
	wantControlResponse(t, n, faultsRoute, "malformed", 404, "--dev")
}

func TestControlsNeedAStandaloneBrokerForTests(t *testing.T) {
	wantNoControls(t, run(t))
	wantNoControls(t, runDev(t, broker.TestControls(), broker.Data(t.TempDir()), broker.Set("storage.shared", "true")))
	dev := broker.Set("dev", "true")
	c := startSteadyCluster(t, dev, dev, dev)
	wantNoControls(t, c.nodes[c.primary()])
}

func TestChaosNeedsAStandaloneBrokerForTests(t *testing.T) {
	dev := broker.Set("dev", "true")
	inCluster := []broker.Option{dev, clustering, broker.Data(t.TempDir()), broker.Set("node.name", "a")}
	for name, options := range map[string][]broker.Option{
		"production":       nil,
		"shared directory": {dev, broker.Data(t.TempDir()), broker.Set("storage.shared", "true")},
		"cluster":          inCluster,
		"database":         append(inCluster, broker.Set("cluster.database_url", "postgres://127.0.0.1/unused")),
	} {
		n, err := broker.Run(t.Context(), append(options, broker.Set("chaos", "7"))...)
		if err == nil {
			_ = n.Close()
		}
		if err == nil || !strings.Contains(err.Error(), "chaos: ") {
			t.Errorf("%s: Run = %v, want a refusal of chaos", name, err)
		}
	}
}

func TestResetRemovesFaultsAndRestartsChaos(t *testing.T) {
	n := run(t, broker.TestControls(), broker.Set("chaos", "7"))
	noError(t, n.ClearFaults())
	noError(t, n.AddFault(fault.Rule{Kind: fault.Refuse, Queue: "orders"}))
	noError(t, n.Reset(t.Context()))
	if all, err := n.Faults(); err != nil || len(all) != len(fault.Mix(7)) || all[0].Seed != 7 {
		t.Errorf("Faults = %+v, %v; want those of the seed", all, err)
	}
}

func TestBrokerOnDiskStoresNoFaultAndNoAdvance(t *testing.T) {
	dir := broker.Data(t.TempDir())
	n := runDev(t, dir)
	wantControlResponse(t, n, advanceRoute, `{"by":"1s"}`, 409, "--memory")
	wantControlResponse(t, n, faultsRoute, oneDuplicate, 200, "")
	noError(t, n.Close())
	if all, err := runDev(t, dir).Faults(); err != nil || len(all) > 0 {
		t.Errorf("after a restart, Faults = %+v, %v; want none", all, err)
	}
}

func TestControlRoutesShowInTheStatus(t *testing.T) {
	n := runDev(t)
	wantWarnings := func(faults, advance bool) {
		t.Helper()
		_, body := callAdmin(t, n, "GET", "/api/v1/node", "")
		if strings.Contains(body, "faults are being") != faults || strings.Contains(body, "advanced by 3m") != advance {
			t.Errorf("want a warning about faults (%t) and an advance (%t): %s", faults, advance, body)
		}
	}
	wantWarnings(false, false)
	wantControlResponse(t, n, faultsRoute, oneDuplicate, 200, "")
	wantControlResponse(t, n, advanceRoute, `{"by":"90s"}`, 200, "")
	wantWarnings(true, true)
	_, listed := callAdmin(t, n, "GET", "/api/v1/faults", "")
	_, onSQS := get(t, "http://"+n.Addr("sqs")+"/_leasemq/faults")
	if strings.Count(listed, `"fired":0`) != 2 || strings.TrimSpace(listed) != onSQS {
		t.Errorf("the admin API lists %s and the SQS port %s, want two rules", listed, onSQS)
	}
	callAdmin(t, n, "DELETE", "/api/v1/faults", "")
	wantWarnings(false, true)
}

func TestBadControlRequestNamesItsCause(t *testing.T) {
	n := runDev(t)
	for body, want := range map[string]string{
		`{"by":"soon"}`: "soon", `{"by":"-5s"}`: "-5s", `{"by":"0s"}`: "0s", `{"by":"900000h"}`: "100 years",
		`{"by":90}`: "by", `{"for":"1s"}`: "for",
	} {
		wantControlResponse(t, n, advanceRoute, body, 400, want)
	}
	for body, want := range map[string]string{
		`{"kind":"drop","queue":"q"}`:                 "drop",
		`{"kind":"refuse"}`:                           "either a queue or a topic",
		`{"kind":"refuse","queue":"q","topic":"t"}`:   "either a queue or a topic",
		`{"kind":"refuse","queue":"q","share":0}`:     "share 0",
		`{"kind":"refuse","queue":"q","share":20}`:    "share 20",
		`{"kind":"refuse","queue":"q","share":"20%"}`: "share",
		`{"kind":"refuse","queue":"q","count":-1}`:    "count -1",
		`{"kind":"refuse","queue":"a b\u0000"}`:       "a b",
		`{"kind":"refuse","topic":"a/#/b"}`:           "a/#/b",
		`{"kind":"shuffle","topic":"t"}`:              "needs a queue",
		`{"kind":"duplicate","queue":"jobs.fifo"}`:    "FIFO",
		`{"kind":"refuse","queue":"q","rate":1}`:      "rate",
	} {
		wantControlResponse(t, n, faultsRoute, body, 400, want)
	}
	if all, _ := n.Faults(); len(all) > 0 || readClock(t, n).Advanced != 0 {
		t.Errorf("a bad request has taken effect; the faults are %+v", all)
	}
}

func TestControlsOnTheSQSPortAreRestrictedAndAudited(t *testing.T) {
	postAWS(t, runDev(t, broker.Set("allowed_origins", "*")), 403, "/_leasemq/faults", oneDuplicate, "Origin", "https://example.org")

	path := filepath.Join(t.TempDir(), "audit.log")
	n := runDev(t, broker.Configure(withKeys), broker.Set("log.audit_file", path))
	applyOps(t, n, userOp(t, "orders-api", ""), definitions.Put(definitions.KindRole, "orders-api", definitions.Role{Role: "admin"}))
	postAWS(t, n, 403, "/_leasemq/faults", oneDuplicate)
	postAWS(t, n, 403, "/_leasemq/faults", "", "Key", "billing:b-secret")
	postAWS(t, n, 403, "/_leasemq/clock/advance", "", "Key", "billing:b-secret")
	postAWS(t, n, 400, "/_leasemq/faults", "", "Key", "orders-api:a-secret") // only the empty body is wrong
	entries, err := os.ReadFile(path)
	noError(t, err)
	for _, want := range []string{`"denied".*"billing".*"fault.add"`, `"denied".*"billing".*"clock.advance"`} {
		if !regexp.MustCompile(want).Match(entries) {
			t.Errorf("no entry matches %s:\n%s", want, entries)
		}
	}
}
