package cli

import (
	"log/slog"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/configs"
)

// succeed runs a command line, which must succeed, and returns its output.
func succeed(t *testing.T, line string, more ...string) string {
	t.Helper()
	var out, problems strings.Builder
	std := command.Streams{In: strings.NewReader(""), Out: &out, Err: &problems}
	if run(t.Context(), append(strings.Fields(line), more...), std, broker.Standard()...) != 0 {
		t.Fatalf("broker %s %q: %s", line, more, &problems)
	}
	return out.String()
}

func TestPrintedSettingsAreAccepted(t *testing.T) {
	want := succeed(t, "config show -o table --memory-limit 1.5Gi --set", "queues={q: {retention: 36h, max_size: 0}}")
	var args []string
	for _, row := range regexp.MustCompile(`(?m)^([a-z]\S+) +(\S.*)$`).FindAllStringSubmatch(want, -1) {
		args = append(args, "--set", row[1]+"="+row[2])
	}
	if got := succeed(t, "config show -o table", args...); got != want {
		t.Errorf("the printed settings load as:\n%s\nwant:\n%s", got, want)
	}
}

func TestPrintedValuesAreAccepted(t *testing.T) {
	n, err := broker.Run(t.Context(), broker.WithLogger(slog.New(slog.DiscardHandler)))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	base := "http://" + n.Addr("admin")
	t.Setenv("BROKER_ADMIN", base)
	request := func(method, path, body string) {
		t.Helper()
		r, err := http.NewRequestWithContext(t.Context(), method, base+"/api/v1/"+path, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Content-Type", "application/json")
		response, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		if response.StatusCode != http.StatusOK {
			t.Errorf("%s %s %s: %s", method, path, body, response.Status)
		}
	}
	firstRow := func(line string) []string { return strings.Fields(strings.Split(succeed(t, line), "\n")[1]) }
	hyphens := strings.NewReplacer(".", "-", "_", "-")

	succeed(t, "queue create plain")
	succeed(t, "queue create jobs.fifo")
	succeed(t, "queue create tuned --retention 1d12h --max-size 1.1Gi --tags a=b --copy-to plain --shards all "+
		"--dead-letter-queue dead --dead-letter-max-receives 3 --redelivery-multiplier 1.5 --overflow drop-oldest")
	for _, queue := range []string{"plain", "jobs.fifo", "tuned"} {
		shown := succeed(t, "queue show", queue)
		for _, f := range configs.QueueFields() {
			row := regexp.MustCompile(`(?m)^` + f.Key + ` +(\S+)`).FindStringSubmatch(shown)
			if row == nil {
				continue
			}
			if f.Kind != "list" && f.Kind != "map" {
				request("PATCH", "queues/"+queue, `{"`+f.Key+`": "`+row[1]+`"}`)
			}
			after := succeed(t, "queue set", queue, "--"+hyphens.Replace(f.Key)+"="+row[1])
			wantMatches(t, after, `(?m)^`+f.Key+` +`+regexp.QuoteMeta(row[1])+`\s`)
		}
	}

	succeed(t, "pub plain", strings.Repeat("x", 1500))
	size := firstRow("queue ls plain")[6]
	succeed(t, "queue set jobs.fifo --max-size", size)
	request("PATCH", "queues/jobs.fifo", `{"max_size": "`+size+`"}`)
	m := firstRow("queue peek plain")
	wantMatches(t, succeed(t, "queue search plain --id", m[0], "--state", m[1], "--older-than", m[3]), m[0])
	succeed(t, "status --timeout 1d")

	succeed(t, "policy set p --match new --delay 7s --tags a=b")
	policy := firstRow("policy ls")
	succeed(t, "policy set p --order", policy[1], "--apply-to", policy[3], "--"+policy[len(policy)-1])
	wantMatches(t, succeed(t, "queue create new -o table"), `delay +7s`, `tags +a=b`)

	request("PUT", "quotas/ann", `{"connections": "unlimited", "retained_size": "unlimited"}`)
	q := firstRow("user quota ls --search ann")
	succeed(t, "user quota set bob --connections", q[1], "--queues", q[2], "--retained-size", q[4])
	wantMatches(t, succeed(t, "user quota ls"), `bob +unlimited +default +default +unlimited`)
}
