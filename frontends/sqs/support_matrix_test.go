package sqs

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/leasemq/broker/internal/testing/tier"
)

var update = flag.Bool("update", false, "write docs/reference/sqs.md and the list in docs/reference/differences.md")

// docRow is a row of the support table in docs/reference/sqs.md. The feature is shown as supported only if all of the
// row's tests pass. A test is named in one of three ways:
//   - the name of a rawCase, where a trailing * matches any suffix
//   - "transcript NAME"
//   - the name of a test function
type docRow struct {
	feature, aws string
	ours         string // what LeaseMQ does; empty means the same as AWS
	tests        []string
}

type docSection struct {
	title, intro string
	rows         []docRow
}

// unknown marks behavior that AWS does not document.
const unknown = "not documented"

// docTests returns the test functions, by name, that a docRow can list as evidence that a feature works.
func docTests() map[string]func(*testing.T) {
	return map[string]func(*testing.T){
		"TestLargeGroupBacklogIsNotScanned":           TestLargeGroupBacklogIsNotScanned,
		"TestDigestsMatchAWS":                         TestDigestsMatchAWS,
		"TestHandlesSurviveRestart":                   TestHandlesSurviveRestart,
		"TestHealthNeedsNoSignature":                  TestHealthNeedsNoSignature,
		"TestInFlightLimit":                           TestInFlightLimit,
		"TestTemporaryRefusalsAskForADelay":           TestTemporaryRefusalsAskForADelay,
		"TestPolicyRequiresTLSForEveryAction":         TestPolicyRequiresTLSForEveryAction,
		"TestStoredDenyClosesItsQueue":                TestStoredDenyClosesItsQueue,
		"TestMessagesFromOtherProtocols":              TestMessagesFromOtherProtocols,
		"TestGroupHasOneReceiverAtATime":              TestGroupHasOneReceiverAtATime,
		"TestSignatureSettings":                       TestSignatureSettings,
		"TestEveryMoveFailureHasACode":                TestEveryMoveFailureHasACode,
		"TestCORS":                                    TestCORS,
		"TestCrossSiteRequestsAreRejected":            TestCrossSiteRequestsAreRejected,
		"TestLongPollsDoNotBlockOtherRequests":        TestLongPollsDoNotBlockOtherRequests,
		"TestPoliciesAreBounded":                      TestPoliciesAreBounded,
		"TestPresignedGET":                            TestPresignedGET,
		"TestProtocolsShareAConnection":               TestProtocolsShareAConnection,
		"TestProvisioningIsIdempotent":                TestProvisioningIsIdempotent,
		"TestQueueURLUsesHTTPSOverTLS":                TestQueueURLUsesHTTPSOverTLS,
		"TestQueueRecreationUnderLoad":                TestQueueRecreationUnderLoad,
		"TestRestartPreservesState":                   TestRestartPreservesState,
		"TestSDKSigns":                                TestSDKSigns,
		"TestSignatureVerification":                   TestSignatureVerification,
		"TestUnsignedActionIsRefused":                 TestUnsignedActionIsRefused,
		"TestUnsignedBodyIsAcceptedOverTLS":           TestUnsignedBodyIsAcceptedOverTLS,
		"TestDisconnectedLongPollTakesNoMessage":      TestDisconnectedLongPollTakesNoMessage,
		"TestPipelinedResponseDoesNotWaitForLongPoll": TestPipelinedResponseDoesNotWaitForLongPoll,
	}
}

// TestReferencePage regenerates docs/reference/sqs.md from the test results, and fails if the checked-in file differs.
// It does the same for the list of differences in docs/reference/differences.md.
func TestReferencePage(t *testing.T) {
	tier.NoRace(t)
	startServerDate()
	d := &docWriter{t: t, tests: docTests(), cases: rawCases()}
	checkGenerated(t, "../../docs/reference/sqs.md", d.page())
	for _, r := range docRegressions() {
		for _, name := range r.tests {
			d.run(name)
		}
	}

	const guide = "../../docs/reference/differences.md"
	const begin, end = "<!-- begin generated: go test ./frontends/sqs -run Reference -update -->\n\n", "\n<!-- end generated -->"
	text, err := os.ReadFile(guide)
	if err != nil {
		t.Fatal(err)
	}
	head, rest, _ := strings.Cut(string(text), begin)
	_, tail, ok := strings.Cut(rest, end)
	if !ok {
		t.Fatalf("%s lacks the markers %q and %q", guide, begin, end)
	}
	checkGenerated(t, guide, head+begin+d.differences()+end+tail)
}

// checkGenerated fails the test unless the file contains want. With -update, it writes the file instead.
func checkGenerated(t *testing.T, path, want string) {
	t.Helper()
	if *update {
		if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	got, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if string(got) != want {
		t.Errorf("%s is out of date; run go test ./frontends/sqs -run Reference -update", path)
	}
}

// docWriter generates docs/reference/sqs.md.
type docWriter struct {
	t     *testing.T
	tests map[string]func(*testing.T)
	cases []rawCase
	b     strings.Builder
}

func (d *docWriter) page() string {
	d.b.WriteString(docHead)
	sections := docSections()
	for _, s := range sections {
		fmt.Fprintf(&d.b, "\n## %s\n\n", s.title)
		if s.intro != "" {
			d.b.WriteString(s.intro + "\n\n")
		}
		d.b.WriteString("| Feature | In LeaseMQ |\n| --- | --- |\n")
		for _, r := range s.rows {
			fmt.Fprintf(&d.b, "| %s | %s |\n", cell(r.feature), cell(d.behavior(r)))
		}
	}
	d.b.WriteString(docTail)
	return d.b.String()
}

// differences runs the tests of each deliberate difference from AWS, and returns the differences as a Markdown list.
func (d *docWriter) differences() string {
	var b strings.Builder
	for _, r := range docDifferences() {
		fmt.Fprintf(&b, "- **%s.** %s\n", r.feature, d.ours(r))
	}
	return b.String()
}

// behavior runs the tests of a row and describes what LeaseMQ does, followed by what AWS does if that differs.
func (d *docWriter) behavior(r docRow) string {
	ours := d.ours(r)
	switch {
	case ours == r.aws || r.aws == unknown || r.aws == "not applicable":
		return ours
	case ours == "yes" && r.ours == "":
		return r.aws
	}
	return ours + " (AWS: " + r.aws + ")"
}

// cell escapes s for a Markdown table.
func cell(s string) string { return strings.ReplaceAll(s, "|", `\|`) }

// ours runs the tests for one row of the SQS support table and returns what LeaseMQ does.
func (d *docWriter) ours(r docRow) string {
	passed := true
	for _, name := range r.tests {
		if !d.run(name) {
			passed = false
		}
	}
	switch {
	case !passed:
		return "**no**: a test fails"
	case r.ours == "":
		return "yes"
	}
	return r.ours
}

// run runs the tests that match name and reports whether all passed.
func (d *docWriter) run(name string) bool {
	if f, ok := d.tests[name]; ok {
		return ranCases.run(d.t, name, name, f)
	}
	if transcript, ok := strings.CutPrefix(name, "transcript "); ok {
		return ranCases.run(d.t, name, name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runTranscript(t, "testdata/"+transcript+".txt") })
		})
	}
	prefix, many := strings.CutSuffix(name, "*")
	found, passed := false, true
	for _, rc := range d.cases {
		if rc.name == name || many && strings.HasPrefix(rc.name, prefix) {
			found = true
			if !ranCases.run(d.t, rc.name, rc.name, rc.run) {
				passed = false
			}
		}
	}
	if !found {
		d.t.Errorf("the reference page cites the unknown test %q", name)
	}
	return found && passed
}

// docs/reference/sqs.md must have a row for every action, attribute and error. The list of bugs in other SQS
// implementations must be numbered consistently.
func TestReferencePageIsComplete(t *testing.T) {
	rows := map[string]bool{}
	for _, s := range docSections() {
		for _, r := range s.rows {
			if rows[s.title+r.feature] {
				t.Errorf("section %s has duplicate row %s", s.title, r.feature)
			}
			rows[s.title+r.feature], rows[r.feature] = true, true
			if len(r.tests) == 0 || r.aws == "" {
				t.Errorf("row %q lacks its tests or the behavior of AWS", r.feature)
			}
		}
	}
	var wanted []string
	for _, a := range actions {
		wanted = append(wanted, a.name)
	}
	for _, e := range documentedErrors() {
		wanted = append(wanted, "`"+e.code+"`")
	}
	for _, name := range slices.Concat(attributeList, wanted) {
		if !rows[name] {
			t.Errorf("%s has no row in the reference page", name)
		}
	}
	transcript, err := os.ReadFile("testdata/regressions.txt")
	if err != nil {
		t.Fatal(err)
	}
	regressions := docRegressions()
	if len(regressions) != 40 {
		t.Errorf("docRegressions returned %d rows, want 40", len(regressions))
	}
	for i, r := range regressions {
		number := strconv.Itoa(i + 1)
		if !strings.HasPrefix(r.feature, number+". ") {
			t.Errorf("regression row %s is titled %q, want the title to start with that number", number, r.feature)
		}
		numbered := regexp.MustCompile(`(?m)^# (\d+, )?` + number + `(, \d+)?: `).Match(transcript)
		if slices.Contains(r.tests, "transcript regressions") && !numbered {
			t.Errorf("row %s of docRegressions cites testdata/regressions.txt, but no comment in that file starts with the row's number", number)
		}
	}
}
