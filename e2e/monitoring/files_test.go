// Package monitoring tests the alert rules and the dashboard in deploy/monitoring. The tests that need Prometheus run
// only with LEASEMQ_CONFORMANCE=1. The script .ci/monitoring installs Prometheus and runs them.
package monitoring

import (
	"encoding/json"
	"image"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"

	"github.com/leasemq/broker/e2e/harness"
)

// monitoringDir holds the files under test.
const monitoringDir = "../../deploy/monitoring/"

func TestMain(m *testing.M) {
	if os.Getenv("LEASEMQ_CONFORMANCE") != "1" {
		os.Exit(m.Run()) // the remaining tests only read files, so they need no broker binary
	}
	os.Exit(harness.Main(m))
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func readFile(t *testing.T, name string) []byte {
	t.Helper()
	b, err := os.ReadFile(name)
	check(t, err)
	return b
}

// rule is an alert rule in alerts.yaml.
type rule struct {
	Alert, Expr         string
	Labels, Annotations map[string]string
}

func readRules(t *testing.T) (rules []rule) {
	var file struct{ Groups []struct{ Rules []rule } }
	check(t, yaml.Unmarshal(readFile(t, monitoringDir+"alerts.yaml"), &file))
	for _, g := range file.Groups {
		rules = append(rules, g.Rules...)
	}
	if len(rules) == 0 {
		t.Fatal("alerts.yaml has no rules")
	}
	return rules
}

// dashboard is the part of Grafana's dashboard model that the tests check.
type dashboard struct {
	Templating struct {
		List []struct{ Name, Type, Query, AllValue string }
	}
	Panels []struct {
		ID          int
		Type, Title string
		GridPos     struct{ X, Y, W, H int }
		Datasource  struct{ UID string }
		Targets     []struct{ Expr string }
	}
}

func readDashboard(t *testing.T) (d dashboard) {
	check(t, json.Unmarshal(readFile(t, monitoringDir+"dashboard.json"), &d))
	if len(d.Panels) == 0 {
		t.Fatal("dashboard.json has no panels")
	}
	return d
}

// selectors returns the series selectors in a PromQL expression. Each result holds the whole selector, the metric name
// and the label matchers.
func selectors(expr string) [][]string {
	return regexp.MustCompile(`\b(up|(?:broker|process)_\w+)\b(\{[^}]*\})?`).FindAllStringSubmatch(expr, -1)
}

func TestEveryAlertLinksToItsRunbookEntry(t *testing.T) {
	entries := map[string]string{}
	for _, section := range strings.Split(string(readFile(t, "../../docs/operate/runbook.md")), "\n### ")[1:] {
		heading, text, _ := strings.Cut(section, "\n")
		entries[heading] = text
	}
	for _, r := range readRules(t) {
		if got, want := r.Annotations["runbook_url"], "docs/operate/runbook.md#"+strings.ToLower(r.Alert); got != want {
			t.Errorf("%s links to %q, want %q", r.Alert, got, want)
		}
		for _, part := range []string{"**Meaning (" + r.Labels["severity"] + ").**", "**Diagnosis.**", "**Fix.**"} {
			if !strings.Contains(entries[r.Alert], part) {
				t.Errorf("the runbook has no entry for %s that contains %q", r.Alert, part)
			}
		}
		delete(entries, r.Alert)
	}
	for heading := range entries {
		t.Errorf("the runbook describes %s, which is not an alert", heading)
	}
}

func TestEveryAlertHasUnitTests(t *testing.T) {
	type testCase struct {
		Expr    string
		Samples []any `yaml:"exp_samples"`
	}
	var file struct {
		Tests []struct {
			Cases []testCase `yaml:"promql_expr_test"`
		}
	}
	check(t, yaml.Unmarshal(readFile(t, monitoringDir+"alerts_test.yaml"), &file))
	var cases []testCase
	for _, test := range file.Tests {
		cases = append(cases, test.Cases...)
	}
	for _, r := range readRules(t) {
		for _, firing := range []bool{true, false} {
			if !slices.ContainsFunc(cases, func(c testCase) bool {
				return strings.Contains(c.Expr, `alertname="`+r.Alert+`"`) && firing == (len(c.Samples) > 0)
			}) {
				t.Errorf("alerts_test.yaml has no case for %s with firing=%v", r.Alert, firing)
			}
		}
	}
}

func TestDashboardPanelsFitTheGrid(t *testing.T) {
	areas := map[int]image.Rectangle{}
	for _, p := range readDashboard(t).Panels {
		area := image.Rect(p.GridPos.X, p.GridPos.Y, p.GridPos.X+p.GridPos.W, p.GridPos.Y+p.GridPos.H)
		if area.Empty() || area.Max.X > 24 {
			t.Errorf("panel %q at %v does not fit Grafana's 24 columns", p.Title, area)
		}
		for id, other := range areas {
			if id == p.ID || area.Overlaps(other) {
				t.Errorf("panel %q shares its ID or position with panel %d", p.Title, id)
			}
		}
		areas[p.ID] = area
	}
}

func TestDashboardShowsOnlyTheSelectedCluster(t *testing.T) {
	for _, p := range readDashboard(t).Panels {
		if p.Type != "row" && (p.Datasource.UID != "${datasource}" || len(p.Targets) == 0) {
			t.Errorf("panel %q does not query the selected data source", p.Title)
		}
		for _, target := range p.Targets {
			for _, s := range selectors(target.Expr) {
				if !strings.Contains(s[2], `leasemq_cluster="$cluster"`) {
					t.Errorf("panel %q: %s is not limited to the selected cluster", p.Title, s[0])
				}
			}
		}
	}
}
