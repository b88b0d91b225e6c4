package plugins_test

import (
	"context"
	"crypto/x509"
	"crypto/x509/pkix"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/plugins"
)

type fixedResult struct{ err error }

func (r fixedResult) Authenticate(_ context.Context, c plugins.Credentials) (core.Principal, error) {
	return core.Principal{Name: c.User}, r.err
}

func TestChain(t *testing.T) {
	allow, skip, deny := fixedResult{}, fixedResult{plugins.ErrSkip}, fixedResult{plugins.ErrUnauthenticated}
	cert := &x509.Certificate{Subject: pkix.Name{CommonName: "device"}}
	for name, c := range map[string]struct {
		chain plugins.Chain
		login plugins.Credentials
		want  string
	}{
		"empty chain ignores the user name": {nil, plugins.Credentials{User: "ann"}, ""},
		"empty chain and a required login":  {nil, plugins.Credentials{User: "ann", RequireLogin: true}, "denied"},
		"skip continues":                    {plugins.Chain{skip, allow}, plugins.Credentials{User: "ann"}, "ann"},
		"denial is final":                   {plugins.Chain{deny, allow}, plugins.Credentials{Cert: cert, CertUser: "device"}, "denied"},
		"anonymous":                         {plugins.Chain{skip}, plugins.Credentials{}, "denied"},
		"certificate as a login":            {plugins.Chain{skip}, plugins.Credentials{Cert: cert, CertUser: "device"}, "device"},
		"certificate that is no login":      {plugins.Chain{skip}, plugins.Credentials{Cert: cert}, "denied"},
		"unknown user with a certificate":   {plugins.Chain{skip}, plugins.Credentials{User: "ann", Cert: cert}, "denied"},
	} {
		c.login.ClientID = "id"
		got, err := c.chain.Authenticate(t.Context(), c.login)
		if (err != nil) != (c.want == "denied") || err == nil && (got.Name != c.want || got.ClientID != "id" || got.Broker) {
			t.Errorf("%s: got %+v, %v; want %q", name, got, err, c.want)
		}
	}
}
