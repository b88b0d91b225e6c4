package mqttspec

import (
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// statementList is the path of the page that lists the numbered requirements of the MQTT specifications.
const statementList = "README.md"

// specStatements returns the IDs of all numbered requirements ("normative statements") in the MQTT specifications. The
// first string is for MQTT 5, and the second for MQTT 3.1.1. Each string is a space-separated list of ranges in the
// form SECTION:FIRST-LAST, or SECTION:LAST if the range starts at 1. For example, "2.2.1:2-6" stands for the IDs
// 2.2.1-2 to 2.2.1-6.
func specStatements() [2]string {
	return [2]string{
		"1.5.4:3 1.5.5:1 1.5.7:1 2.1.3:1 2.2.1:2-6 2.2.2:1 3.1.0:2 3.1.2:30 3.1.3:12 3.1.4:6 3.2.0:2 3.2.2:22 3.3.1:13 3.3.2:20 " +
			"3.3.4:10 3.4.2:3 3.5.2:3 3.6.1:1 3.6.2:3 3.7.2:3 3.8.1:1 3.8.3:5 3.8.4:8 3.9.2:2 3.9.3:2 3.10.1:1 3.10.3:2 3.10.4:6 " +
			"3.11.2:2 3.11.3:2 3.12.4:1 3.14.0:1 3.14.1:1 3.14.2:4 3.14.4:3 3.15.1:1 3.15.2:3 4.1.0:2 4.2:1 4.3.1:1 4.3.2:5 4.3.3:13 " +
			"4.4.0:2 4.5.0:2 4.6.0:6 4.7.0:1 4.7.1:2 4.7.2:1 4.7.3:4 4.8.2:6 4.9.0:3 4.12.0:7 4.12.1:2 4.13.1:1 4.13.2:1 6.0.0:4",
		"1.5.3:3 2.2.2:2 2.3.1:7 3.1.0:2 3.1.2:24 3.1.3:11 3.1.4:5 3.2.0:1 3.2.2:6 3.3.1:12 3.3.2:3 3.3.4:1 3.3.5:2 3.6.1:1 " +
			"3.8.1:1 3.8.3:4 3.8.4:6 3.9.3:2 3.10.1:1 3.10.3:2 3.10.4:6 3.12.4:1 3.14.1:1 3.14.4:3 4.1.0:2 4.3.1:1 4.3.2:2 4.3.3:2 " +
			"4.4.0:1 4.5.0:2 4.6.0:6 4.7.1:3 4.7.2:1 4.7.3:4 4.8.0:2 6.0.0:4 7.0.0:2 7.1.1:2 7.1.2:2",
	}
}

// numbersOf expands the ranges from specStatements into individual statement IDs.
func numbersOf(t *testing.T, sections string) (all []string) {
	t.Helper()
	for part := range strings.FieldsSeq(sections) {
		section, last, _ := strings.Cut(part, ":")
		first := "1"
		if a, b, ok := strings.Cut(last, "-"); ok {
			first, last = a, b
		}
		from, err1 := strconv.Atoi(first)
		to, err2 := strconv.Atoi(last)
		if err1 != nil || err2 != nil {
			t.Fatalf("invalid statement range %q", part)
		}
		for n := from; n <= to; n++ {
			all = append(all, section+"-"+strconv.Itoa(n))
		}
	}
	return all
}

// TestMQTTStatementsAreListed checks README.md. The page must list every numbered requirement of the
// MQTT specifications once: as tested if a test case covers it, and under "Not tested" otherwise.
func TestMQTTStatementsAreListed(t *testing.T) {
	document, err := os.ReadFile(statementList)
	if err != nil {
		t.Fatal(err)
	}
	tested, untested, ok := strings.Cut(string(document), "## Not tested")
	if !ok {
		t.Fatal("the page has no \"Not tested\" section")
	}
	has := [2]map[string]bool{{}, {}}
	for _, c := range specCases() {
		for version, numbers := range []string{c.v5, c.v3} {
			for _, n := range strings.Fields(numbers) {
				has[version][n] = true
			}
		}
	}
	for version, numbers := range specLogins() {
		for _, n := range strings.Fields(numbers) {
			has[version][n] = true
		}
	}
	for version, name := range []string{"MQTT 5", "MQTT 3.1.1"} {
		listed := statements(t, name, tested, version)
		for n := range has[version] {
			if !slices.Contains(listed, n) {
				t.Errorf("%s: statement %s has a test, but the conformance page does not list it as tested", name, n)
			}
		}
		for _, n := range listed {
			if !has[version][n] {
				t.Errorf("%s: statement %s is listed as tested but has no test", name, n)
			}
		}
		others := statements(t, name, untested, version)
		for _, n := range others {
			if has[version][n] {
				t.Errorf("%s: statement %s has a test but is listed as not tested", name, n)
			}
		}
		all := numbersOf(t, specStatements()[version])
		for _, n := range all {
			if !slices.Contains(listed, n) && !slices.Contains(others, n) {
				t.Errorf("%s: statement %s is missing from the conformance page", name, n)
			}
		}
		if len(listed)+len(others) != len(all) {
			t.Errorf("%s: %d statements are listed, want %d", name, len(listed)+len(others), len(all))
		}
	}
}

// statements returns the MQTT statement IDs, such as 3.1.0-1, in one column of the given Markdown tables.
func statements(t *testing.T, name, text string, column int) []string {
	t.Helper()
	seen := map[string]bool{}
	for line := range strings.Lines(text) {
		cells := strings.Split(line, "|")
		if len(cells) != 5 || strings.Contains(cells[1], "MQTT") || strings.Contains(cells[1], "---") {
			continue
		}
		for _, n := range strings.Fields(cells[1+column]) {
			if seen[n] {
				t.Errorf("%s: the conformance page lists statement %s twice", name, n)
			}
			seen[n] = true
		}
	}
	return slices.Collect(maps.Keys(seen))
}
