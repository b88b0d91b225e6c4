package access

import (
	"strings"
	"testing"
)

func TestMisleadingLinesAreRefused(t *testing.T) {
	for line, want := range map[string]string{
		"queue deny payroll # finance only": "own line",
		"queue deny payroll #finance":       "own line",
		"queue deny payroll // finance":     "own line",
		"queue deny payroll;":               "own line",
		"queue all *; queue deny payroll":   "own line",
		"queue deny\tpayroll":               "tab",
		"queue deny\u00a0payroll":           "no-break space",
		"queue deny pay\u200broll":          "zero-width space",
		`queue deny "payroll"`:              "quotes",
		"queue deny 'payroll'":              "quotes",
		"queue deny “payroll”":              "quotes",
		"queue deny payroll,hr":             "comma",
		"queue deny write payroll":          "one permission",
		"queue deny Z\xfcrich":              "UTF-8",
		"user ann # intern":                 "own line",
		`user "ann"`:                        "quotes",
		"group staff # all of them":         "own line",
		`member "ann"`:                      "quotes",
		"queue deny payroll# finance":       "own line",
		"queue read payroll #2 finance":     "own line",
		"queue deny payroll hr":             "one name",
		"queue deny payroll (finance)":      "one name",
		"queue deny\u3000payroll":           "plain space",
		"queue deny payroll\u200e":          "left-to-right mark",
		"queue deny pay\u00adroll":          "soft hyphen",
		"queue deny ${user}.*":              "not expanded",
		"user ann, bob":                     "comma",
		"member ann,bob":                    "comma",
	} {
		text := "# \xfc\ngroup g\n" + line
		_, err := Parse(strings.NewReader(text))
		if err == nil || !strings.HasPrefix(err.Error(), "line 3: ") || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want an error about line 3 with %q", line, err, want)
		}
		if _, err := ParseStored(strings.NewReader(text)); err != nil {
			t.Errorf("%q is refused although it is stored: %v", line, err)
		}
	}
}

func TestInvalidTopicRuleNamesTheCause(t *testing.T) {
	for line, want := range map[string]string{"topic deny\ta": "tab", "topic deny a # b": "own line", "topic \xfc": "UTF-8"} {
		if _, err := Parse(strings.NewReader(line)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want an error with %q", line, err, want)
		}
	}
}

func TestUnusualNamesAreAccepted(t *testing.T) {
	parse(t, "user Sensor #5\nuser 't Hart\nuser O'Brien\nuser Doe, John\ngroup Sales, EMEA\nmember CN=ann,O=example\n"+
		"queue read My Queue\nqueue read a#b\nqueue  deny  \tpayroll \t\ntopic read \"a\"\ntopic read a // b")
}

func TestOnlyNewMisleadingRulesAreRefused(t *testing.T) {
	old := &Section{Rules: []string{"queue all *", `queue deny "payroll"`}}
	if _, _, err := new(Policy).With(map[string]*Section{"user:ann": old}); err != nil {
		t.Errorf("a stored rule does not load: %v", err)
	}
	next := &Section{Rules: append([]string{"queue deny hr"}, old.Rules...)}
	if err := next.CheckChange("user:ann", old); err != nil {
		t.Errorf("a stored rule prevents a change: %v", err)
	}
	if next.CheckChange("user:ann", nil) == nil || new(Section).CheckChange(`user:"ann"`, nil) == nil {
		t.Error("a new name in quotes is accepted")
	}
}

func TestDoubtfulLinesGetAWarning(t *testing.T) {
	for line, want := range map[string]string{
		`topic deny "secret"`:   "quotes",
		"topic deny a // b":     "own line",
		"topic deny users/%u":   "only in pattern",
		"pattern read news":     "no %u or %c",
		"queue read payroll hr": "one name",
		"user Ann, Bob":         "comma",
		"pattern read a/%c":     "",
		"topic read log/a b":    "",
		"queue read %u.*":       "",
		"bridge":                "",
	} {
		if got := doubt(line); !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("%q: got the warning %q, want %q", line, got, want)
		}
	}
}
