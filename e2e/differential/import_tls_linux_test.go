package differential

import (
	"bytes"
	"crypto"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"fmt"
	"math/big"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// issue returns a certificate for localhost. It is a root if issuer is nil.
func (s *site) issue(name string, issuer *x509.Certificate, edits ...func(*x509.Certificate)) *x509.Certificate {
	template := *s.ca
	template.RawSubject = nil
	template.Subject = pkix.Name{CommonName: name}
	template.SerialNumber = big.NewInt(100)
	for _, edit := range edits {
		edit(&template)
	}
	if issuer == nil {
		issuer = &template
	}
	cert, err := x509.ParseCertificate(s.sign(&template, issuer))
	s.must(err)
	return cert
}

func asLeaf(c *x509.Certificate) {
	c.IsCA = false
	c.MaxPathLen = 0
	c.KeyUsage = x509.KeyUsageDigitalSignature
}

func expired(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) }

func (s *site) writeCerts(name string, certs ...*x509.Certificate) {
	var text []byte
	for _, cert := range certs {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})...)
	}
	s.write(name, string(text))
}

// withSerial replaces the serial number 2. Package x509 creates no negative one.
func (s *site) withSerial(der []byte, serial int8) []byte {
	var cert struct {
		Content, Algorithm asn1.RawValue
		Signature          asn1.BitString
	}
	_, err := asn1.Unmarshal(der, &cert)
	s.must(err)
	const version = "\xa0\x03\x02\x01\x02"
	cert.Content.FullBytes = bytes.Replace(cert.Content.FullBytes,
		[]byte(version+"\x02\x01\x02"), append([]byte(version+"\x02\x01"), byte(serial)), 1)
	signature, err := crypto.SignMessage(s.key, rand.Reader, cert.Content.FullBytes, crypto.SHA256)
	s.must(err)
	cert.Signature = asn1.BitString{Bytes: signature, BitLength: 8 * len(signature)}
	der, err = asn1.Marshal(cert)
	s.must(err)
	return der
}

// newTLSSite returns a site whose listeners for TLS and for WebSocket over TLS both have the given directives.
func newTLSSite(t *testing.T, directives string) *site {
	return newLoginSite(t, fmt.Sprint("acl_file a; password_file p; listener TLS; ", directives,
		"; listener ", wssPort, "; protocol websockets; ", directives), loginACL)
}

// checkTLS is like check, for both listeners of newTLSSite.
func (s *site) checkTLS(want logins) {
	s.t.Helper()
	for c, topics := range want {
		s.check(logins{c: topics})
		c.port = wssPort
		s.check(logins{c: topics})
	}
}

// deviceOf returns the client "b" with a certificate from the given CA.
func deviceOf(issuer *x509.Certificate, sendsIssuer bool) client {
	c := certified("/CN=b", "b", "secret")
	c.issuer = issuer
	c.sendsIssuer = sendsIssuer
	return c
}

func TestImportCompletesTheServerChain(t *testing.T) {
	for name, c := range map[string]struct{ directives, want string }{
		"cafile":                  {"certfile leaf; cafile chain", "b"},
		"cafile with the root":    {"certfile leaf; cafile all", "b"},
		"capath":                  {"certfile leaf; capath hashed", "b"},
		"cafile and capath":       {"certfile leaf; cafile low; capath hashed", "b"},
		"a missing capath":        {"certfile leaf; cafile chain; capath missing", "b"},
		"capath without hashes":   {"certfile leaf; capath plain", refused},
		"a complete certfile":     {"certfile full; cafile cert", "b"},
		"an intermediate missing": {"certfile leaf; cafile low", refused},
	} {
		eachBroker(t, name, func(t *testing.T, start func(*site) *harness.Node) {
			s := newTLSSite(t, "keyfile key; "+c.directives)
			high := s.issue("high", s.ca)
			low := s.issue("low", high)
			leaf := s.issue("localhost", low, asLeaf)
			s.writeCerts("leaf", leaf)
			s.writeCerts("full", leaf, low, high)
			s.writeCerts("low", low)
			s.writeCerts("chain", low, high)
			s.writeCerts("all", s.ca, high, s.issue("low", high, expired), low)
			for _, dir := range []string{"hashed", "plain"} {
				s.writeCerts(dir+"/high.pem", high)
				s.writeCerts(dir+"/low.pem", low)
			}
			s.must(exec.Command("openssl", "rehash", filepath.Join(s.dir, "hashed")).Run())
			start(s)
			check := s.checkTLS
			if strings.Contains(c.directives, "capath") && strings.HasSuffix(t.Name(), "/Mosquitto") {
				check = s.check // its WebSocket library ignores capath
			}
			check(logins{certified("", "b", "secret"): c.want})
		})
	}
}

func TestImportFollowsARenewalWithAnotherIntermediate(t *testing.T) {
	eachBroker(t, "certbot", func(t *testing.T, start func(*site) *harness.Node) {
		s := newLoginSite(t, "listener TLS; certfile cert.pem; cafile chain.pem; keyfile key; password_file p; acl_file a", loginACL)
		renew := func(issuer *x509.Certificate) {
			leaf := s.issue("localhost", issuer, asLeaf)
			s.writeCerts("cert.pem", leaf)
			s.writeCerts("chain.pem", issuer)
			s.writeCerts("fullchain.pem", leaf, issuer)
		}
		renew(s.issue("R10", s.ca))
		n := start(s)
		c := certified("", "b", "secret")
		s.check(logins{c: "b"})

		s.ca = s.issue("next root", nil) // the client now accepts only the new chain
		renew(s.issue("R11", s.ca))
		if strings.HasSuffix(t.Name(), "/Mosquitto") { // it rereads cafile only at a restart
			n.Kill()
			start(s)
		}
		s.must(harness.Eventually(harness.MQTTTimeout, func() (bool, error) { return s.identify(c) == "b", nil }))
	})
}

func TestImportTrustsAnIntermediateOnlyWithItsRoot(t *testing.T) {
	eachBroker(t, "cafile", func(t *testing.T, start func(*site) *harness.Node) {
		s := newTLSSite(t, "certfile leaf; keyfile key; cafile cas; require_certificate true")
		public := s.issue("public", s.ca) // also signs the server's certificate
		devices := s.issue("devices", nil)
		listed := s.issue("listed", devices)
		unlisted := s.issue("unlisted", devices)
		oldRoot := s.issue("old root", nil, expired)
		old := s.issue("old", oldRoot)
		s.writeCerts("leaf", s.issue("localhost", public, asLeaf))
		s.writeCerts("cas", devices, public, listed, oldRoot, old)
		start(s)
		s.checkTLS(logins{
			deviceOf(devices, false): "b", deviceOf(listed, false): "b", deviceOf(listed, true): "b",
			deviceOf(unlisted, true): "b", deviceOf(unlisted, false): refused,
			deviceOf(public, false): refused, deviceOf(public, true): refused, deviceOf(old, false): refused,
			deviceOf(s.issue("below", public), true): refused,
		})
	})
}

func TestImportRequiresRootsAfterAReload(t *testing.T) {
	s := newTLSSite(t, "certfile cert; keyfile key; cafile cas; require_certificate true")
	added := s.issue("added", nil)
	rootless := s.issue("rootless", s.issue("absent", nil))
	s.writeCerts("cas", s.ca)
	_, err := s.startLeaseMQ(false)
	s.must(err)
	s.writeCerts("cas", s.ca, rootless, added)
	s.must(harness.Eventually(harness.MQTTTimeout, func() (bool, error) { return s.identify(deviceOf(added, false)) == "b", nil }))
	s.checkTLS(logins{deviceOf(s.ca, false): "b", deviceOf(rootless, true): refused})

	check := exec.Command(os.Getenv(harness.BrokerVariable), "config", "check", "--import", "mosquitto.conf")
	check.Dir = s.dir
	if out, err := check.CombinedOutput(); err != nil || !strings.Contains(string(out), `does not trust "CN=rootless"`) {
		t.Errorf("config check: got error %v and %s", err, out)
	}
}

func TestImportedBridgeUsesTheSameCertificates(t *testing.T) {
	for caFile, connects := range map[string]bool{
		"root, server CA and client CA": true,
		"root and server CA":            false, // the bridge cannot complete its chain
		"other, server CA, client CA":   false, // the server's CA has no root
	} {
		eachBroker(t, caFile, func(t *testing.T, start func(*site) *harness.Node) {
			s := newLoginSite(t, "listener TLS; certfile server; keyfile key; cafile cert; require_certificate true; allow_anonymous true", "")
			serverCA := s.issue("server CA", s.ca)
			clientCA := s.issue("client CA", s.ca)
			s.writeCerts("server", s.issue("localhost", serverCA, asLeaf), serverCA)
			gateway := s.issue("gateway", clientCA, asLeaf)
			s.writeCerts("client", gateway)
			if !strings.Contains(caFile, "root") { // leave the missing root as the only obstacle
				s.writeCerts("client", gateway, clientCA)
			}
			var cas []*x509.Certificate
			for name, ca := range map[string]*x509.Certificate{
				"root": s.ca, "other": s.issue("other", nil), "server CA": serverCA, "client CA": clientCA,
			} {
				if strings.Contains(caFile, name) {
					cas = append(cas, ca)
				}
			}
			s.writeCerts("cas", cas...)
			cloud := s.startMosquitto()
			s.write("mosquitto.conf", expand("listener PLAIN 127.0.0.1; allow_anonymous true; connection cloud; address localhost:TLS; "+
				"remote_clientid gateway; topic # out; bridge_cafile cas; bridge_certfile client; bridge_keyfile key"))
			start(s)
			connected := func() bool { return strings.Contains(cloud.Log.String(), " as gateway ") }
			s.must(harness.Eventually(harness.MQTTTimeout, func() (bool, error) {
				return connected() || strings.Contains(cloud.Log.String(), "OpenSSL Error"), nil
			}))
			if connected() != connects {
				t.Errorf("want a connection = %t, got\n%s", connects, cloud.Log)
			}
		})
	}
}

// issuingPoint returns a critical issuing distribution point with an optional URL. The tag of a flag is 1 for a list of only
// user certificates, and 2 for one of only CAs.
func issuingPoint(url string, flags ...byte) []pkix.Extension {
	wrap := func(tag byte, content []byte) []byte { return append([]byte{tag, byte(len(content))}, content...) }
	var content []byte
	if url != "" {
		content = wrap(0xa0, wrap(0xa0, wrap(0x86, []byte(url))))
	}
	for _, flag := range flags {
		content = append(content, 0x80|flag, 1, 0xff)
	}
	return []pkix.Extension{{Id: asn1.ObjectIdentifier{2, 5, 29, 28}, Critical: true, Value: wrap(0x30, content)}}
}

const listURL = "https://ca.example.org/1.0/crl"

// deviceWith returns the client "b" with a certificate that has the given serial number and distribution point.
func deviceWith(serial int64, point string) client {
	c := certified("/CN=b", "b", "secret")
	c.serial = serial
	c.point = point
	return c
}

func TestImportWithAListThatNamesADistributionPoint(t *testing.T) {
	s := newLoginSite(t, "listener TLS; CERT; crlfile crl; password_file p; acl_file a", loginACL)
	s.write("crl", s.crlWith(issuingPoint(listURL, 1), s.ca, 0, 2))
	want := logins{
		deviceWith(3, listURL): "b", deviceWith(2, listURL): refused,
		deviceWith(3, listURL+"2"): refused, deviceWith(3, ""): refused,
	}
	n := s.startMosquitto()
	s.check(want)
	n.Kill()
	if _, err := s.startLeaseMQ(true); err == nil || !strings.Contains(err.Error(), "names a distribution point") {
		t.Fatalf("convert: got error %v", err)
	}
	_, err := s.startLeaseMQ(false)
	s.must(err)
	s.check(want)
}

func TestImportAppliesListsWithinTheirScope(t *testing.T) {
	for name, c := range map[string]struct {
		scope []pkix.Extension
		want  logins
	}{
		"only users":              {issuingPoint("", 1), logins{deviceWith(2, ""): refused, deviceWith(3, ""): "b", deviceWith(3, listURL): "b"}},
		"only CAs":                {issuingPoint("", 2), logins{deviceWith(2, ""): refused, deviceWith(3, ""): refused}},
		"negative serial numbers": {nil, logins{deviceWith(-5, ""): refused, deviceWith(-2, ""): "b", deviceWith(5, ""): "b"}},
	} {
		eachBroker(t, name, func(t *testing.T, start func(*site) *harness.Node) {
			s := newLoginSite(t, "listener TLS; CERT; crlfile crl; password_file p; acl_file a", loginACL)
			s.write("crl", s.crlWith(c.scope, s.ca, 0, 2, -5))
			start(s)
			s.check(c.want)
		})
	}
}

func TestImportAdmitsANegativeSerialNumber(t *testing.T) {
	eachBroker(t, "device", func(t *testing.T, start func(*site) *harness.Node) {
		s := newTLSSite(t, "CERT")
		start(s)
		device := certified("/CN=b", "b", "secret")
		device.serial = -5
		s.checkTLS(logins{device: "b"})
	})
}

func TestImportWithoutAnyRoot(t *testing.T) {
	s := newTLSSite(t, "certfile cert; keyfile key; cafile cas; require_certificate true")
	rootless := s.issue("rootless", s.ca)
	s.writeCerts("cas", rootless)
	want := logins{deviceOf(rootless, true): refused}
	n := s.startMosquitto()
	s.checkTLS(want)
	n.Kill()
	if _, err := s.startLeaseMQ(true); err == nil || !strings.Contains(err.Error(), "cas has no valid root CA") {
		t.Fatalf("convert: got error %v", err)
	}
	_, err := s.startLeaseMQ(false)
	s.must(err)
	s.checkTLS(want)
}

func TestImportKeepsTheRestrictionsOfARoot(t *testing.T) {
	for name, restrict := range map[string]func(*x509.Certificate){
		"names": func(c *x509.Certificate) { c.ExcludedDNSDomains = []string{"device.example.org"} },
		"path length": func(c *x509.Certificate) {
			c.MaxPathLen = 0
			c.MaxPathLenZero = true
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTLSSite(t, "certfile cert; keyfile key; cafile cas; require_certificate true")
			root := s.issue("root", nil, restrict)
			middle := s.issue("middle", root)
			s.writeCerts("cas", root, middle)
			if _, err := s.startLeaseMQ(true); err == nil || !strings.Contains(err.Error(), "restricts an intermediate CA") {
				t.Fatalf("convert: got error %v", err)
			}
			want := logins{deviceOf(root, false): "b", deviceOf(middle, false): "b"}
			if root.MaxPathLenZero {
				want[deviceOf(middle, false)] = refused
			}
			n := s.startMosquitto()
			s.check(want)
			n.Kill()
			_, err := s.startLeaseMQ(false)
			s.must(err)
			s.check(want)
		})
	}
}
