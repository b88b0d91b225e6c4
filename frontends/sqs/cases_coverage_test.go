package sqs

import "testing"

// Each protocol, JSON and Query, needs a test case for every SQS action and for every error that the protocol can
// produce.
func TestCasesCoverAllActionsAndErrors(t *testing.T) {
	succeeds, fails, names := map[string]bool{}, map[string]bool{}, map[string]bool{}
	for _, rc := range rawCases() {
		if names[rc.name] {
			t.Errorf("duplicate case name %q", rc.name)
		}
		names[rc.name] = true
		for _, p := range rc.protocols() {
			if rc.code != "" {
				fails[string(p)+" "+rc.code] = true
			} else if rc.json != "" || rc.xml != "" || rc.void { // count only cases that check the whole response
				succeeds[string(p)+" "+rc.action] = true
			}
		}
	}
	for _, wc := range authCases() { // TestSignatureVerification runs these in both protocols
		fails["json "+wc.want.code], fails["query "+wc.want.code] = true, true
	}
	for _, a := range actions {
		for _, p := range []protocol{awsJSON, query} {
			if !succeeds[string(p)+" "+a.name] {
				t.Errorf("action %s has no successful test case for the %s protocol", a.name, p)
			}
		}
	}
	// The map below lists the errors that need no test case in one of the protocols, because they cannot occur there.
	// Each key has the form "PROTOCOL ERROR". Its value says why no request in that protocol can produce the error.
	alone := map[string]string{
		"json EmptyValue":                "only reported per batch entry",
		"query EmptyValue":               "only reported per batch entry",
		"json MissingAction":             "JSON without a target is an unknown action",
		"json UnknownOperationException": "a GET is Query",
		"json MalformedQueryString":      "JSON has no query string",
		"json RequestHeadersTooLarge":    "the protocol is unknown until the header has been read",
	}
	for f := faultInternal; f < faultEnd; f++ {
		w := f.info()
		want, ok := documentedError(w.code)
		shape := sqsShapes + w.shape
		if w.general {
			shape = generalShapes + w.shape
		}
		if got := (wireError{w.code, shape, w.status, w.receiver}); !ok || got != want {
			t.Errorf("the fault constant with value %d is sent as %+v, but documentedErrors lists %+v", f, got, want)
		}
		for _, p := range []protocol{awsJSON, query} {
			key := string(p) + " " + w.code
			if _, exempt := alone[key]; exempt == fails[key] {
				t.Errorf("error %s in the %s protocol: has a test case = %v, listed as exempt in the map \"alone\" = %v; want either a test case or an exemption, but not both", w.code, p, fails[key], exempt)
			}
		}
	}
}
