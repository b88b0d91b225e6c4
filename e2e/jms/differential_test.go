package jms

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

const differencesPage = "../../docs/reference/differences.md"

// defaultSeeds is the range of random programs that run unless LEASEMQ_JMS_SEEDS names another, such as "7-7".
const defaultSeeds = "1-200"

// program is a list of steps for Interpreter.java.
type program struct {
	name  string
	steps []string
	// The outcomes of the steps. A random program has none after the first step that dispatches different messages.
	activeMQ, leaseMQ []outcome
}

// outcome is what a step returned, and the messages that consumers were sent during the step, as "CONSUMER:MESSAGE".
type outcome struct{ result, dispatches string }

// String formats the outcome for a failure report.
func (o outcome) String() string {
	if o.dispatches == "" {
		return o.result
	}
	return o.result + "; dispatched " + o.dispatches
}

// TestSameAsActiveMQ runs the same JMS programs against ActiveMQ and LeaseMQ.
//
// The differences page must list exactly those programs in testdata/programs.txt whose results differ, with both results.
// Random programs must have the same outcome at every step, apart from the differences in that list.
func TestSameAsActiveMQ(t *testing.T) {
	conformanceOnly(t)
	fixed, random := fixedPrograms(t), randomPrograms(t)
	runPrograms(t, slices.Concat(fixed, random))

	documented := documentedPrograms(t)
	for _, d := range knownDifferences {
		if _, ok := documented[d.name]; !ok {
			t.Errorf("random programs may differ as in the program %q, which the differences page does not list", d.name)
		}
	}
	for _, p := range fixed {
		ours, theirs := p.observed(p.leaseMQ), p.observed(p.activeMQ)
		if ours == theirs {
			continue
		}
		if cells := fmt.Sprintf("`%s` | `%s`", ours, theirs); documented[p.name] != cells {
			t.Errorf("the brokers disagree; fix LeaseMQ, or add this row to %s: | `%s` | %s | REASON |", differencesPage, p.name, cells)
		}
		delete(documented, p.name)
	}
	for name := range documented {
		t.Errorf("%s lists the program %q as a difference, but the test found none", differencesPage, name)
	}

	compared, total, ended := 0, 0, map[string]int{}
	for _, p := range random {
		steps, known := p.compare(t)
		compared, total = compared+steps, total+len(p.steps)
		if known != "" {
			ended[known]++
		}
	}
	t.Logf("compared %d of %d steps; programs that ended at a documented difference: %v", compared, total, ended)
	if len(random) >= 100 && compared < total*3/4 {
		t.Error("documented differences end too many programs early")
	}
}

// fixedPrograms parses testdata/programs.txt.
func fixedPrograms(t *testing.T) (programs []*program) {
	text, err := os.ReadFile("testdata/programs.txt")
	if err != nil {
		t.Fatal(err)
	}
	for _, block := range strings.Split(string(text), "\n== ")[1:] {
		lines := strings.Split(strings.TrimSpace(block), "\n")
		programs = append(programs, &program{name: lines[0], steps: append([]string{"connect k", "session s k auto"}, lines[1:]...)})
	}
	return programs
}

func randomPrograms(t *testing.T) []*program { return randomProgramsFrom(t, generate) }

func randomProgramsFrom(t *testing.T, generate func(seed uint64) []string) (programs []*program) {
	seeds := cmp.Or(os.Getenv("LEASEMQ_JMS_SEEDS"), defaultSeeds)
	var first, last uint64
	if _, err := fmt.Sscanf(seeds, "%d-%d", &first, &last); err != nil {
		t.Fatalf("LEASEMQ_JMS_SEEDS=%s is not a range such as 1-100: %v", seeds, err)
	}
	t.Logf("seeds %s", seeds)
	for seed := first; seed <= last; seed++ {
		programs = append(programs, &program{name: fmt.Sprint("seed", seed), steps: generate(seed)})
	}
	return programs
}

// runPrograms runs all programs in one JVM and stores their outcomes.
func runPrograms(t *testing.T, programs []*program) {
	java := compile(t, "activemq", "Differential.java", "Interpreter.java", "Fields.java")
	n := startBroker(t, "--config", writeFile(t, "broker.yaml", `policies: [{match: "*.priority", priority: true}]`))
	runProgramsWith(t, java, programs, "Differential", brokerURL(n))
	n.RequireAlive()
}

// runProgramsWith runs the programs with a main class that works like Differential.java. The arguments start with LeaseMQ's URL.
func runProgramsWith(t *testing.T, java javaProgram, programs []*program, class string, args ...string) {
	var script strings.Builder
	byName := map[string]*program{}
	for _, p := range programs {
		byName[p.name] = p
		fmt.Fprintf(&script, "== %s\n", p.name)
		for _, step := range p.steps {
			fmt.Fprintln(&script, strings.TrimLeft(step, "? "))
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute)
	defer cancel()
	cmd := java.command(ctx, append([]string{"-Xmx512m", class, writeFile(t, "programs.txt", script.String()), t.TempDir()}, args...)...)
	var log strings.Builder
	cmd.Stderr = &log
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("java: %v\n%s", err, &log)
	}
	for line := range strings.SplitSeq(string(out), "\n") {
		if f := strings.Split(line, "\t"); f[0] == "STEP" {
			p := byName[f[1]]
			p.activeMQ, p.leaseMQ = append(p.activeMQ, outcome{f[2], f[3]}), append(p.leaseMQ, outcome{f[4], f[5]})
		}
	}
}

// documentedPrograms returns the cells with both brokers' results, for each program in the differences page's table.
func documentedPrograms(t *testing.T) map[string]string {
	text, err := os.ReadFile(differencesPage)
	if err != nil {
		t.Fatal(err)
	}
	_, table, _ := strings.Cut(string(text), "\n| Program |")
	table, _, _ = strings.Cut(table, "\n\n")
	rows := map[string]string{}
	for _, m := range regexp.MustCompile("(?m)^\\| `([^`]+)` \\| (`[^`]+` \\| `[^`]+`) \\| .+ \\|$").FindAllStringSubmatch(table, -1) {
		rows[m[1]] = m[2]
	}
	return rows
}

// observed returns the results of a fixed program's steps that start with "?", and of any other step that threw.
func (p *program) observed(outcomes []outcome) string {
	var results []string
	for i, o := range outcomes {
		switch {
		case strings.HasPrefix(p.steps[i], "?? "), strings.Contains(o.result, "Exception"):
			results = append(results, o.result)
		case strings.HasPrefix(p.steps[i], "? "):
			results = append(results, regexp.MustCompile(` (-|\S+=)\S*[^ ,]`).ReplaceAllString(o.result, ""))
		}
	}
	return strings.Join(results, "; ")
}

// compare fails the test at the first step of a random program that differs in an undocumented way. It returns the number
// of steps that agree, and the name of the documented difference that ended the comparison, if any.
func (p *program) compare(t *testing.T) (steps int, known string) {
	var report strings.Builder
	for i := range p.leaseMQ {
		p.sortFinalMessages(i)
		p.activeMQ[i].result = p.translate(i)
		ours, theirs := p.leaseMQ[i], p.activeMQ[i]
		if ours == theirs {
			fmt.Fprintf(&report, "%-60s # %v\n", p.steps[i], ours)
			continue
		}
		for _, d := range knownDifferences {
			if d.explains != nil && d.explains(p, i) {
				return i, d.name
			}
		}
		t.Errorf("the brokers disagree; to repeat, set LEASEMQ_JMS_SEEDS=%s-%[1]s\n%s%s\n  ActiveMQ: %v\n  LeaseMQ:  %v",
			strings.TrimPrefix(p.name, "seed"), &report, p.steps[i], theirs, ours)
		return i, ""
	}
	if len(p.leaseMQ) != len(p.steps) {
		t.Errorf("%s: only %d of %d steps ran", p.name, len(p.leaseMQ), len(p.steps))
	}
	return len(p.leaseMQ), ""
}
