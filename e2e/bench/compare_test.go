package main

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/internal/testing/blockdev"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestEveryWorkloadHasValidArguments(t *testing.T) {
	c := &comparison{}
	for _, w := range slices.Concat(c.brokersSuite(), c.baselineSuite(), c.productionSuite()) {
		for _, k := range w.contenders {
			for i, line := range []string{w.args, w.before, w.beside, k.beside} {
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
	args := []string{"compare", "--broker", testBroker, "--baseline", testBroker, "--workloads", "stomp", "--runs", "2", "--duration", "50ms", "--min-ratio", "0"}
	if code := run(t.Context(), args, &out, &out); code != exitOK {
		t.Fatalf("exit code %d: %s", code, &out)
	}
	rest := out.String()
	for _, want := range []string{"current, run 1", "baseline, run 1", "baseline, run 2", "current, run 2", "A/B", "Messages/s", "Geometric mean"} {
		var found bool
		if _, rest, found = strings.Cut(rest, want); !found {
			t.Fatalf("%q is missing or out of order:\n%s", want, &out)
		}
	}
}

func TestBaselineJoinsASuite(t *testing.T) {
	c := &comparison{
		baseline: "old", suite: "brokers", suiteGiven: true, pattern: "slow-mqtt-connect-beside",
		runs: 1, duration: time.Second,
	}
	list, err := c.selectWorkloads()
	if err != nil {
		t.Fatal(err)
	}
	if k := list[0].contenders; len(k) != 3 || k[0].binary != "" || k[2].binary != "old" || !strings.Contains(k[2].args, "--disk cloud") {
		t.Errorf("got %d contenders ending with %+v, want the baseline on a slow disk as the third", len(k), k[len(k)-1])
	}
}

func TestBesideIsComparedWithAlone(t *testing.T) {
	measured := func(name string, a, b float64) outcome {
		return outcome{Name: name, Metrics: []metric{metricRate}, Entries: []entry{
			{Name: "a", Samples: map[metric][]float64{metricRate: {a}}},
			{Name: "b", Samples: map[metric][]float64{metricRate: {b}}},
		}}
	}
	var out bytes.Buffer
	printOutcomes(&out, []outcome{measured("x", 100, 200), measured("x-beside", 90, 20)})
	wantText(t, strings.Join(strings.Fields(out.String()), " "), "x-beside Rate beside / rate alone a 0.90 b 0.10")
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
	for name := range strings.FieldsSeq(headlineWorkloads) {
		if !slices.ContainsFunc(suite, func(w workload) bool { return w.name == name }) {
			t.Errorf("the suite has no workload %q", name)
		}
	}
}

func TestDurabilityIsUnequalOnlyIfMessagesAreStored(t *testing.T) {
	for _, w := range new(comparison).brokersSuite() {
		l, err := parseLoad(w.args, w.contenders[0], time.Second)
		if err != nil {
			t.Fatal(err)
		}
		mqtt, isMQTT := l.driver.(*mqttDriver)
		stored := !isMQTT || mqtt.Persistent
		for _, k := range w.contenders[1:] {
			if want := stored && k.skipsFsync; w.onlyLeaseMQWaits() != want {
				t.Errorf("%s against %s: onlyLeaseMQWaits() = %t", w.name, k.name, !want)
			}
		}
	}
}

// A lower bound on latency holds however busy the machine is.
func TestEverySendWaitsForTheSlowDisk(t *testing.T) {
	tier.Integration(t)
	requireDevices(t)
	for _, setup := range []string{"--disk serial", "--disk cloud --cluster"} {
		res, output := bench(t, exitOK, durableProducer("stomp")+" --spawn --disk-latency 5ms --count 20 "+setup)
		if res.Seconds < 20*0.005 {
			t.Errorf("%s: 20 sends took less than 20 writes: %s", setup, output)
		}
		if res.Cost.WriteAmplification < 1 {
			t.Errorf("%s: the device counted fewer bytes than the bodies have: %s", setup, output)
		}
	}
}

func requireDevices(t *testing.T) {
	t.Helper()
	if err := blockdev.Available(); err != nil {
		tier.Unavailable(t, "%v", err)
	}
}

func TestSlowDiskFindsBrokersThatDoNotWait(t *testing.T) {
	tier.Integration(t)
	requireDevices(t)
	var out bytes.Buffer
	c := &comparison{runs: 1, duration: time.Millisecond, progress: &out, running: map[*contender]*instance{}}
	contenders := onSlowDisk(
		&contender{binary: testBroker},
		&contender{binary: testBroker, args: "--sync never"},
		&contender{binary: testBroker, args: "--sync never", start: spawnBroker}) // Stands for another product.
	outcomes, _ := c.run(t.Context(), workloads("slow-stomp-single", sectionBrokers, contenders...))
	e := outcomes[0].Entries
	if e[0].Failed || e[0].Early {
		t.Errorf("the broker that syncs failed or is marked: %+v\n%s", e[0], &out)
	}
	if !e[1].Failed {
		t.Errorf("LeaseMQ passed without syncing:\n%s", &out)
	}
	if e[2].Failed || !e[2].Early {
		t.Errorf("the other product failed or is not marked: %+v\n%s", e[2], &out)
	}
	wantText(t, brokersTables(outcomes, true), "/s (confirms before the write)")
}

func TestWorkloadsOnSlowDisksAreSkippedWithoutRoot(t *testing.T) {
	var out bytes.Buffer
	c := &comparison{baseline: "old", pattern: "(slow-)?stomp", runs: 1, duration: time.Second, progress: &out}
	list, err := c.selectWorkloads()
	if err != nil {
		t.Fatal(err)
	}
	noRoot := errors.New("needs root")
	if rest, err := c.skipUnavailable(list, noRoot); err != nil || len(rest) != 1 || rest[0].name != "stomp" {
		t.Errorf("got %d workloads and error %v, want only stomp", len(rest), err)
	}
	wantText(t, out.String(), "slow-stomp skipped: needs root")
	addArgs(list, "--disk serial")
	if _, err := c.skipUnavailable(list, noRoot); !errors.Is(err, noRoot) {
		t.Errorf("got the error %v when no workload can run, want %v", err, noRoot)
	}
}

func TestPairedRunFailsBelowTheMinimumRatio(t *testing.T) {
	measured := func(name string, m metric, current, baseline float64) outcome {
		return outcome{Name: name, Runs: 1, Metrics: []metric{m}, Entries: []entry{
			{Samples: map[metric][]float64{m: {current}, metricSendP99: {3}}},
			{Samples: map[metric][]float64{m: {baseline}, metricSendP99: {4}}},
		}}
	}
	outcomes := []outcome{
		measured("faster", metricRate, 400, 100), measured("level", metricRate, 95, 100),
		measured("slower", metricRate, 94, 100), measured("larger", metricIdle, 2, 1),
	}
	var out bytes.Buffer
	printRatios(&out, outcomes)
	wantText(t, strings.Join(strings.Fields(out.String()), " "), "faster 1 4.000 0.750 -", "Geometric mean 1.156 0.750 -")
	const want = "slower reaches 0.940 of the baseline, less than 0.95\nlarger reaches 0.500 of the baseline, less than 0.95"
	if err := checkRatios(outcomes, 0.95); err == nil || err.Error() != want {
		t.Errorf("got the error %q, want %q", err, want)
	}
}

func TestWarmupNeedsALevelRateAndAnIdleCompiler(t *testing.T) {
	level, idle := []float64{100, 98, 101, 102}, []float64{0.3, 0.04, 0.01, 0.02}
	for name, w := range map[string]warmup{
		"stable":    {Rates: level, Compiling: idle},
		"too short": {Rates: level[1:], Compiling: idle[1:]},
		"rising":    {Rates: []float64{100, 104, 108, 112}, Compiling: idle},
		"compiling": {Rates: level, Compiling: []float64{0.3, 0.3, 0.3, 0.01}},
	} {
		if got := w.stable(); got != (name == "stable") {
			t.Errorf("%s: stable() = %t", name, got)
		}
	}
}

func TestUpdateReplacesOnlyMeasuredRows(t *testing.T) {
	root := t.TempDir()
	if err := os.MkdirAll(filepath.Join(root, filepath.Dir(performancePage)), 0o700); err != nil {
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
		return outcome{Name: name, Title: name, Section: sectionBrokers, Metrics: []metric{m}, Entries: []entry{
			{Name: "LeaseMQ", Samples: map[metric][]float64{m: lease}},
			{Name: "Broken", Failed: true},
			{Name: "Worse", Samples: map[metric][]float64{m: {map[metric]float64{metricRate: 1, metricIdle: 99}[m]}}},
			{Name: "A&B", Version: "1.2", Durability: "none", Samples: map[metric][]float64{m: {other}}},
		}}
	}
	otherSection := measured("kept", metricRate, 5, 5)
	otherSection.Section = "cluster"
	older := measured("minor", metricRate, 4, 3)
	older.Date, older.Entries[3].Warmup = "2001-02-03", &warmup{}
	known := append(workloads("rate idle minor", sectionBrokers), workloads("kept", "cluster")...)
	known[0].headline = true
	known[1].headline = true
	known[2].contenders = []*contender{{skipsFsync: true}}
	for _, outcomes := range [][]outcome{
		{measured("rate", metricRate, 777, 777), measured("dropped", metricRate, 777, 777), otherSection, older},
		{measured("rate", metricRate, 10000, 90000, 1, 25040), measured("idle", metricIdle, 2, 8)},
	} {
		if err := updateDocumentation(root, known, outcomes); err != nil {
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
	wantText(t, read(performancePage), "2001-02-03", "4.00/s (still warming up)")
	equal, unequal, _ := strings.Cut(read(performancePage), "\n\n| Only LeaseMQ waits for the disk |")
	wantText(t, equal, "| Equal durability |", "| rate |", "| idle |")
	wantText(t, unequal, "| minor |")
	wantText(t, read(readmeFile), "ahead in 2 of 3 workloads")
	if text := read(readmeFile); strings.Contains(text, "minor") {
		t.Errorf("the README shows a workload that is not a headline: %s", text)
	}
	wantText(t, read(resultsFile), `"kept"`)
}

func TestTableStatesItsDatesAndVersionsOnce(t *testing.T) {
	measured := func(date, version string, seconds float64) outcome {
		return outcome{
			Date: date, Machine: "linux/amd64 with 2 cores", Runs: 3, Seconds: seconds,
			Entries: []entry{{Name: "LeaseMQ", Version: version, Durability: "fsync"}},
		}
	}
	older := measured("2001-02-03", "1.0", 2)
	newer := measured("2001-02-05", "1.1", 10)
	const prefix = "\nEach figure is the median of 3 runs of "
	for want, list := range map[string][]outcome{
		"2 s on linux/amd64 with 2 cores (LeaseMQ 1.0; 2001-02-03).\n":                          {older, older},
		"2 to 10 s on linux/amd64 with 2 cores (LeaseMQ 1.0, 1.1; 2001-02-03 to 2001-02-05).\n": {older, newer, older},
	} {
		if got := describeRuns(list); got != prefix+want {
			t.Errorf("got %q, want %q", got, prefix+want)
		}
	}
	wantText(t, versionsTable([]outcome{older, newer, older}), "| LeaseMQ | 1.0, 1.1 | fsync |")
}
