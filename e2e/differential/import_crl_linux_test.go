package differential

import (
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// crl returns a revocation list that is valid for an hour, starting at the given offset from now.
func (s *site) crl(issuer *x509.Certificate, start time.Duration, serials ...int64) string {
	return s.crlWith(nil, issuer, start, serials...)
}

func (s *site) crlWith(extensions []pkix.Extension, issuer *x509.Certificate, start time.Duration, serials ...int64) string {
	from := time.Now().Add(start - time.Minute)
	list := &x509.RevocationList{Number: big.NewInt(1), ThisUpdate: from, NextUpdate: from.Add(time.Hour), ExtraExtensions: extensions}
	for _, serial := range serials {
		entry := x509.RevocationListEntry{SerialNumber: big.NewInt(serial), RevocationTime: from}
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries, entry)
	}
	der, err := x509.CreateRevocationList(rand.Reader, list, issuer, s.key)
	s.must(err)
	return string(pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der}))
}

// addCA creates a second root CA, and writes both to the file "cas".
func (s *site) addCA() *x509.Certificate {
	template := *s.ca
	template.RawSubject = nil
	template.Subject = pkix.Name{CommonName: "other CA"}
	other, err := x509.ParseCertificate(s.sign(&template, &template))
	s.must(err)
	s.write("cas", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.ca.Raw}))+
		string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: other.Raw})))
	return other
}

func TestImportAppliesRevocationLists(t *testing.T) {
	const listener = "listener TLS; cafile cas; certfile cert; keyfile key; require_certificate true; crlfile crl; acl_file a; "
	for name, login := range map[string]string{"identity": "use_identity_as_username true", "password": "password_file p"} {
		eachBroker(t, name, func(t *testing.T, start func(*site) *harness.Node) {
			s := newLoginSite(t, listener+login, loginACL)
			other := s.addCA()
			device := certified("/CN=b", "b", "secret")
			sibling := device
			sibling.serial = 3
			sameSerial := device
			sameSerial.issuer = other

			s.write("crl", s.crl(s.ca, 0)+s.crl(other, 0))
			n := start(s)
			s.check(logins{device: "b", sibling: "b", sameSerial: "b"})
			for _, step := range []struct {
				name, lists string
				want        logins
			}{
				{"revoked", s.crl(s.ca, 0, 2) + s.crl(other, 0), logins{device: refused, sibling: "b", sameSerial: "b"}},
				{"a CA without a list", s.crl(s.ca, 0, 2), logins{device: refused, sibling: "b", sameSerial: refused}},
				{"expired", s.crl(s.ca, -2*time.Hour) + s.crl(other, 0), logins{sibling: refused, sameSerial: "b"}},
				{"not yet valid", s.crl(s.ca, 0) + s.crl(other, time.Hour), logins{sibling: "b", sameSerial: refused}},
			} {
				t.Log(step.name)
				s.write("crl", step.lists)
				s.must(n.Cmd.Process.Signal(syscall.SIGHUP))
				for c, want := range step.want {
					s.must(harness.Eventually(harness.MQTTTimeout, func() (bool, error) { return s.identify(c) == want, nil }))
				}
				s.check(step.want)
				n.Kill()
				n = start(s)
				s.check(step.want)
			}
		})
	}
}
