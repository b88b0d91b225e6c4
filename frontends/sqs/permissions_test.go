package sqs

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/leasemq/broker/core/settings"
)

const denyWithoutTLS = `{"Effect":"Deny","Condition":{"Bool":{"aws:SecureTransport":"false"}}}`

func TestOnlyADenyThatRequiresTLSIsAccepted(t *testing.T) {
	for condition, want := range map[string]bool{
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
	} {
		_, err := checkNoDeny(`{"Statement":[` + denyWithoutTLS + `,{"Effect":"Deny","Condition":` + condition + `}]}`)
		if accepted := err == nil; accepted != want {
			t.Errorf("%s: got the error %v, want accepted = %t", condition, err, want)
		}
	}
}

func TestTLSPolicyWarnsOnlyWithAPlainListener(t *testing.T) {
	for _, listen := range []string{"", ":9324"} {
		var log strings.Builder
		p := New()
		p.tlsWarning.init(&Config{Listen: listen}, slog.New(slog.NewTextHandler(&log, nil)))
		attributes := map[string]string{attrPolicy: `{"Statement":` + denyWithoutTLS + `}`}
		if err := p.SetAttributes(&settings.QueueConfig{}, attributes); err != nil {
			t.Fatal(err)
		}
		if warned := log.Len() > 0; warned != (listen != "") {
			t.Errorf("with sqs.listen %q, the log is %q", listen, &log)
		}
	}
}
