package node_test

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"io"
	"math/big"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// The fields of an issuing distribution point, in DER.
const (
	pointA         = "\xa0\x0c\xa0\x0a\x86\x08http://a"
	pointB         = "\xa0\x0c\xa0\x0a\x86\x08http://b"
	onlyUsers      = "\x81\x01\xff"
	onlyCAs        = "\x82\x01\xff"
	onlyReasons    = "\x83\x02\x06\x40"
	indirect       = "\x84\x01\xff"
	onlyAttributes = "\x85\x01\xff"
)

func issuingPoint(fields string) pkix.Extension {
	value := append([]byte{0x30, byte(len(fields))}, fields...)
	return pkix.Extension{Id: asn1.ObjectIdentifier{2, 5, 29, 28}, Critical: true, Value: value}
}

func TestRevocationListAppliesWithinItsScope(t *testing.T) {
	ca := newAuthority(t, "devices")
	list := func(age time.Duration, fields string) []byte {
		return ca.crlFrom(t, time.Now().Add(-age), []pkix.Extension{issuingPoint(fields)}, 2)
	}
	const current, expired = time.Minute, 2 * time.Hour
	for name, c := range map[string]struct {
		lists    [][]byte
		admitted []string // the distribution points of the certificates
		warns    bool
	}{
		"step-ca":                  {[][]byte{list(current, pointA+onlyUsers)}, []string{"", "http://a"}, false},
		"only users":               {[][]byte{list(current, onlyUsers)}, []string{"", "http://a", "http://b"}, false},
		"only CAs":                 {[][]byte{list(current, onlyCAs)}, nil, false},
		"only attributes":          {[][]byte{list(current, onlyAttributes)}, nil, false},
		"the users' list expired":  {[][]byte{list(current, onlyCAs), list(expired, onlyUsers)}, nil, true},
		"one point's list expired": {[][]byte{list(expired, pointA), list(current, pointB)}, []string{"", "http://b"}, true},
	} {
		t.Run(name, func(t *testing.T) {
			option, _ := withCRL(t, configs.Listener{Identity: "certificate"}, ca.pem(), c.lists...)
			n := run(t, option)
			for _, point := range []string{"", "http://a", "http://b"} {
				for serial, want := range map[int64]bool{2: false, 3: slices.Contains(c.admitted, point)} {
					der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
						SerialNumber: big.NewInt(serial), Subject: pkix.Name{CommonName: "dev"}, NotAfter: ca.cert.NotAfter,
						CRLDistributionPoints: strings.Fields(point),
					}, ca.cert, ca.key.Public(), ca.key)
					noError(t, err)
					pair := tls.Certificate{Certificate: [][]byte{der}, PrivateKey: ca.key}
					config := &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{pair}}
					if _, _, err := logInOverTLS(t, n, "mqtt_tls", config); (err == nil) != want {
						t.Errorf("serial number %d with the point %q: got error %v", serial, point, err)
					}
				}
			}
			res, err := http.Get("http://:" + crlAdminToken + "@" + n.Addr("admin") + adminapi.GetNode.Path)
			noError(t, err)
			defer res.Body.Close()
			if body, _ := io.ReadAll(res.Body); bytes.Contains(body, []byte("renew the revocation list")) != c.warns {
				t.Errorf("want a warning = %t, got %s", c.warns, body)
			}
		})
	}
}

func TestIncompleteRevocationListIsRefused(t *testing.T) {
	ca := newAuthority(t, "devices")
	notCritical := issuingPoint(onlyReasons)
	notCritical.Critical = false
	for want, extension := range map[string]pkix.Extension{
		"is indirect":                issuingPoint(pointA + indirect),
		"is limited to some reasons": issuingPoint(pointA + onlyUsers + onlyReasons),
		"some reasons":               notCritical,
		"malformed":                  issuingPoint("\xa0\x7f"),
		"is a delta list":            {Id: asn1.ObjectIdentifier{2, 5, 29, 27}, Value: []byte{2, 1, 1}},
	} {
		list := ca.crlFrom(t, time.Now(), []pkix.Extension{extension})
		option, _ := withCRL(t, configs.Listener{Identity: "certificate"}, ca.pem(), list)
		wantError(t, startError(t, option), want)
	}
}

func TestIntermediateIsAClientCAWithoutItsRoot(t *testing.T) {
	root := newAuthority(t, "root")
	middle := root.intermediate(t, "middle", 10)
	other := newAuthority(t, "other")
	option, _ := withCRL(t, configs.Listener{Identity: "certificate"}, append(other.pem(), middle.pem()...), middle.crl(t))
	_, _, err := logInOverTLS(t, run(t, option), "mqtt_tls", middle.clientConfig(t, "dev", 2))
	noError(t, err)
}
