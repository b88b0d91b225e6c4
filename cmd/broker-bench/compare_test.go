package main

import (
	"bytes"
	"encoding/xml"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestEveryWorkloadHasValidArguments(t *testing.T) {
	c := &comparison{}
	for _, w := range slices.Concat(c.brokersSuite(), c.baselineSuite(), c.productionSuite()) {
		for _, k := range w.contenders {
			for i, line := range []string{w.args, w.before, k.beside} {
				if i > 0 && line == "" {
					continue
				}
				if _, err := parseLoad(line, k, time.Second); err != nil {
					t.Errorf("%s on %s: %v", w.name, k.name, err)
				}
			}
		}
	}
}

func TestCompareAlternatesBetweenBinaries(t *testing.T) {
	var out bytes.Buffer
	args := []string{"compare", "--broker", testBroker, "--baseline", testBroker, "--workloads", "stomp", "--runs", "2", "--duration", "50ms"}
	if code := run(t.Context(), args, &out, &out); code != exitOK {
		t.Fatalf("exit code %d: %s", code, &out)
	}
	rest := out.String()
	for _, want := range []string{"current, run 1", "baseline, run 1", "baseline, run 2", "current, run 2", "A/B", "Messages/s"} {
		var found bool
		if _, rest, found = strings.Cut(rest, want); !found {
			t.Fatalf("%q is missing or out of order:\n%s", want, &out)
		}
	}
}

func TestCompareKeepsResultsWhenAContenderFails(t *testing.T) {
	var out bytes.Buffer
	c := &comparison{
		broker: testBroker, baseline: filepath.Join(t.TempDir(), "missing"), pattern: "stomp",
		runs: 2, duration: time.Millisecond, progress: &out, running: map[*contender]*instance{},
	}
	list, err := c.selectWorkloads()
	if err != nil {
		t.Fatal(err)
	}
	outcomes, err := c.run(t.Context(), list)
	if e := outcomes[0].Entries; err == nil || len(e[0].Samples[metricRate]) != 2 || e[0].Failed || !e[1].Failed {
		t.Errorf("got %+v and error %v, want two samples, a failed baseline and an error:\n%s", e, err, &out)
	}
}

func TestWorkloadListsNameWorkloadsOfTheSuite(t *testing.T) {
	suite := new(comparison).brokersSuite()
	for name := range strings.FieldsSeq(headlineWorkloads + " " + briefWorkloads) {
		if !slices.ContainsFunc(suite, func(w workload) bool { return w.name == name }) {
			t.Errorf("the suite has no workload %q", name)
		}
	}
}

// A lower bound on latency holds however busy the machine is.
func TestFsyncDelayAppliesToEverySend(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("requires seccomp")
	}
	res, output := bench(t, exitOK, "stomp --spawn --fsync-delay 20ms --producers 1 --consumers 0 --queues 1 --window 1 --count 5")
	if res.Seconds < 5*0.020 {
		t.Errorf("five sends took less than five fsync delays: %s", output)
	}
}

func TestUpdateNeedsTheWholeSuite(t *testing.T) {
	var out bytes.Buffer
	if code := run(t.Context(), []string{"compare", "--update", "--workloads", "stomp"}, &out, &out); code == exitOK {
		t.Errorf("the command succeeded: %s", &out)
	}
	wantText(t, out.String(), "[workloads update]")
}

func TestUpdateReplacesWholeSections(t *testing.T) {
	root := t.TempDir()
	if err := os.MkdirAll(filepath.Join(root, filepath.Dir(chartFile)), 0o700); err != nil {
		t.Fatal(err)
	}
	for _, file := range []string{readmeFile, performancePage} {
		const page = "intro\n<!-- begin generated: brokers -->\nstale\n<!-- end generated: brokers -->\noutro\n" +
			"<!-- begin generated: cluster -->\n<!-- end generated: cluster -->\n"
		if err := os.WriteFile(filepath.Join(root, file), []byte(page), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	measured := func(name string, m metric, other float64, lease ...float64) outcome {
		return outcome{Name: name, Title: name, Section: sectionBrokers, Headline: name != "minor", Metrics: []metric{m}, Entries: []entry{
			{Name: "LeaseMQ", Samples: map[metric][]float64{m: lease}},
			{Name: "Broken", Failed: true},
			{Name: "Worse", Samples: map[metric][]float64{m: {map[metric]float64{metricRate: 1, metricIdle: 99}[m]}}},
			{Name: "A&B", Version: "1.2", Durability: "none", Samples: map[metric][]float64{m: {other}}},
		}}
	}
	otherSection := measured("kept", metricRate, 5, 5)
	otherSection.Section = "cluster"
	for _, outcomes := range [][]outcome{
		{measured("rate", metricRate, 777, 777), measured("dropped", metricRate, 777, 777), otherSection},
		{measured("rate", metricRate, 10000, 90000, 1, 25040), measured("idle", metricIdle, 2, 8), measured("minor", metricRate, 4, 3)},
	} {
		if err := updateDocumentation(root, outcomes); err != nil {
			t.Fatal(err)
		}
	}
	read := func(file string) string {
		text, err := os.ReadFile(filepath.Join(root, file))
		if err != nil || bytes.Contains(text, []byte("stale")) || bytes.Contains(text, []byte("777/s")) {
			t.Fatalf("%s: error %v or outdated content: %s", file, err, text)
		}
		return string(text)
	}
	for _, file := range []string{readmeFile, performancePage} {
		wantText(t, read(file), "intro\n", "outro\n",
			"| rate | 25,000/s | A&B: 10,000/s | 2.50 |", "| idle | 8.00 KiB | A&B: 2.00 KiB | 0.25 |")
	}
	wantText(t, read(performancePage), "| A&B | 1.2 | none |", "| minor |", "| Worse: 1.00/s; Broken: failed |")
	wantText(t, read(readmeFile), "ahead in 2 of 3 workloads")
	if text := read(readmeFile) + read(chartFile); strings.Contains(text, "minor") {
		t.Errorf("the README or the chart shows a workload that is not a headline: %s", text)
	}
	wantText(t, read(resultsFile), `"kept"`)
	wantText(t, read(chartFile), "2.50×", "0.25×")
	if err := xml.Unmarshal([]byte(read(chartFile)), new(struct{})); err != nil {
		t.Errorf("the chart is not valid XML: %v", err)
	}
}
