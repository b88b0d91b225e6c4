package awswire

import "testing"

func TestOnlyADenyThatRequiresTLSCanBeEnforced(t *testing.T) {
	for condition, enforced := range map[string]bool{
		`{"Bool":{"aws:SecureTransport":false}}`:                                       true,
		`{"BoolIfExists":{"aws:securetransport":["false"]}}`:                           true,
		`{"StringEquals":{"aws:SecureTransport":"false"}}`:                             true,
		`{"StringNotEquals":{"aws:SecureTransport":"false"}}`:                          false,
		`{"Bool":{"aws:SecureTransport":"false","aws:PrincipalIsAWSService":"false"}}`: true,
		`{"Bool":{"aws:SecureTransport":"true"}}`:                                      false,
		`{"Bool":{"aws:SecureTransport":["false","true"]}}`:                            false,
		`{"Null":{"aws:SecureTransport":"false"}}`:                                     false,
		`{"Bool":{"aws:PrincipalIsAWSService":"false"}}`:                               false,
		`{}`: false,
		`7`:  false,
	} {
		r := ParseRestrictions(`{"Statement":[{"Effect":"Allow"},{"Effect":"Deny","Condition":` + condition + `}]}`)
		if (r.Deny == "") != enforced || r.NeedsTLS("sqs:SendMessage") != enforced {
			t.Errorf("%s: got %+v, want enforced = %t", condition, r, enforced)
		}
	}
}

func TestDenyIsFoundInEverySpelling(t *testing.T) {
	const first = "the Deny statement number 1"
	for document, want := range map[string]string{
		``:   "",
		`{}`: "",
		`{"Statement":[{"Sid":"Deny","Effect":"Allow"},3]}`: "",
		`{"Statement":[{"Operation":{"Audit":{}}}]}`:        "",
		`{"Statement":{"Effect":"Deny"}}`:                   first,
		`{"statement":[{"effect":[" \u0044ENY"]}]}`:         first,
		`{"Statement":{"Effect":"Deny","effect":"Allow"}}`:  first,
		`{"Statement":[{"Operation":{"Deidentify":{}}}]}`:   first,
		`{"Statement":[{},{"Sid":"x","Effect":"Deny"}]}`:    `the Deny statement "x"`,
		`{"Statement":{"Effect":"Deny"},"statement":[]}`:    "an ambiguous list of statements",
	} {
		if got := ParseRestrictions(document).Deny; got != want {
			t.Errorf("%s: got %q, want %q", document, got, want)
		}
	}
}

func TestActionsThatNeedTLS(t *testing.T) {
	const (
		deny  = `{"Effect":"Deny","Condition":{"Bool":{"aws:SecureTransport":"false"}},`
		allow = `{"Effect":"Allow","Condition":{"Bool":{"aws:SecureTransport":"true"}},"Action":"sqs:*"}`
	)
	for statements, want := range map[string]bool{
		deny + `"Action":"*"}`:                         true,
		deny + `"Action":["sqs:Get*","SQS:Send*"]}`:    true,
		deny + `"Action":"sqs:SendMessage"}`:           true,
		deny + `"NotAction":"sqs:ReceiveMessage"}`:     true,
		deny + `"Action":"sqs:ReceiveMessage"}`:        false,
		allow:                                          true,
		allow + `,{"Effect":"Allow","Action":"sqs:*"}`: false,
	} {
		r := ParseRestrictions(`{"Statement":[` + statements + `]}`)
		if got := r.NeedsTLS("sqs:SendMessageBatch"); got != want {
			t.Errorf("%s: SendMessageBatch needs TLS = %t, want %t", statements, got, want)
		}
	}
}
