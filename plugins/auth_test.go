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
		user  string
		cert  *x509.Certificate
		want  string
	}{
		"empty chain ignores the user name": {nil, "ann", nil, ""},
		"skip continues":                    {plugins.Chain{skip, allow}, "ann", nil, "ann"},
		"denial is final":                   {plugins.Chain{deny, allow}, "ann", cert, "denied"},
		"anonymous":                         {plugins.Chain{skip}, "", nil, "denied"},
		"certificate only":                  {plugins.Chain{skip}, "", cert, "device"},
		"unknown user with a certificate":   {plugins.Chain{skip}, "ann", cert, "denied"},
	} {
		got, err := c.chain.Authenticate(t.Context(), plugins.Credentials{User: c.user, Cert: c.cert, ClientID: "id"})
		if (err != nil) != (c.want == "denied") || err == nil && (got.Name != c.want || got.ClientID != "id" || got.Broker) {
			t.Errorf("%s: got %+v, %v; want %q", name, got, err, c.want)
		}
	}
}
