package mosquitto

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/bridge"
	"github.com/leasemq/broker/internal/certchain"
)

// splitCAs returns the certificates in a CA file that Mosquitto trusts, and those that it does not for lack of a root. An
// expired one is in neither list. If the file is unreadable, both are empty, and requireFile reports that.
func splitCAs(path string) (trusted, rootless []*x509.Certificate) {
	cas, _ := certchain.Read(path)
	now := time.Now()
	for _, ca := range cas {
		switch {
		case now.After(ca.NotAfter):
		case certchain.RequireRoot(cas, []*x509.Certificate{ca}, x509.ExtKeyUsageAny, now) == nil:
			trusted = append(trusted, ca)
		default:
			rootless = append(rootless, ca)
		}
	}
	return trusted, rootless
}

func (c *converter) noteRootlessCAs(caFile directive) {
	_, rootless := splitCAs(caFile.value)
	for _, ca := range rootless {
		c.note(caFile, notes.NotNeeded, "Mosquitto also does not trust %q, because the file has no valid root for it",
			ca.Subject)
	}
}

// A Copy is a certificate file that a converted configuration uses in place of one of Mosquitto's.
type Copy struct {
	Path     string
	Original string
	Text     []byte
}

// ReplaceCertificates prepares an imported configuration for being written as YAML, which cannot express OpenSSL's rules.
// Where those change the meaning of a file, it makes the setting name an equivalent copy in dir. The caller must write
// the copies. It fails if no file is equivalent.
func ReplaceCertificates(c *configs.Config, dir string) ([]Copy, error) {
	r := replacer{dir: dir}
	r.chain(&c.TLS.CertFile, "server", c.OpenSSL.ChainSources...)
	for name, l := range c.Listeners {
		r.cas(&l.ClientCAFile, name)
		c.Listeners[name] = l
		if namesDistributionPoint(l.ClientCRLFile) {
			r.errs = append(r.errs, fmt.Errorf("crlfile %s names a distribution point, so Mosquitto refuses certificates "+
				"that name none, but listeners.%s.client_crl_file would admit them; run the broker with --import instead",
				l.ClientCRLFile, name))
		}
	}
	if bridges, ok := c.Section("bridge").(*bridge.Config); ok {
		for i := range bridges.Remotes {
			remote := &bridges.Remotes[i]
			if remote.CompleteChain {
				r.chain(&remote.CertFile, "bridge-"+remote.Name, remote.CAFile)
			}
			if remote.RequireRoot {
				r.cas(&remote.CAFile, "bridge-"+remote.Name)
			}
		}
	}
	return r.copies, errors.Join(r.errs...)
}

// The extensions in sections 4.2.1.10 and 5.2.5 of RFC 5280.
var (
	oidNameConstraints          = asn1.ObjectIdentifier{2, 5, 29, 30}
	oidIssuingDistributionPoint = asn1.ObjectIdentifier{2, 5, 29, 28}
)

// namesDistributionPoint reports whether a revocation list in a file does so. The broker reports an unusable file.
func namesDistributionPoint(path string) bool {
	blocks, _ := certchain.ReadBlocks(path, "X509 CRL")
	for _, der := range blocks {
		//lint:ignore SA1019 it accepts the same lists as the listeners do
		crl, err := x509.ParseDERCRL(der)
		if err != nil {
			continue
		}
		for _, e := range crl.TBSCertList.Extensions {
			if !e.Id.Equal(oidIssuingDistributionPoint) {
				continue
			}
			var scope struct {
				Point asn1.RawValue `asn1:"optional,tag:0"`
			}
			if _, err := asn1.Unmarshal(e.Value, &scope); err == nil && len(scope.Point.Bytes) > 0 {
				return true
			}
		}
	}
	return false
}

type replacer struct {
	dir    string
	copies []Copy
	errs   []error
}

// chain replaces a certificate file that lacks intermediate CAs from the sources.
func (r *replacer) chain(setting *string, name string, sources ...string) {
	certs, _ := certchain.Read(*setting) // the broker reports an unusable file
	if len(certs) != 1 {
		return
	}
	pair := tls.Certificate{Leaf: certs[0], Certificate: [][]byte{certs[0].Raw}}
	r.errs = append(r.errs, certchain.Complete(&pair, sources...))
	if len(pair.Certificate) == 1 {
		return
	}
	// Unlike a copy, the file that Certbot and other ACME clients keep next to the certificate gets renewed.
	fullChain := filepath.Join(filepath.Dir(*setting), "fullchain.pem")
	if full, _ := certchain.Read(fullChain); slices.EqualFunc(encodings(full), pair.Certificate, slices.Equal) {
		*setting = fullChain
		return
	}
	r.replace(setting, name+"-chain.pem", pair.Certificate)
}

// cas replaces a CA file in which Mosquitto does not trust every certificate.
func (r *replacer) cas(setting *string, name string) {
	trusted, rootless := splitCAs(*setting)
	for _, ca := range trusted {
		if restrictsIntermediate(ca, trusted) {
			r.errs = append(r.errs, fmt.Errorf("%s: %q restricts an intermediate CA in the same file, which the result "+
				"would trust without restriction; run the broker with --import instead", *setting, ca.Subject))
		}
	}
	switch {
	case len(rootless) == 0:
	case len(trusted) == 0:
		r.errs = append(r.errs, fmt.Errorf("%s has no valid root CA, so Mosquitto trusts no certificate; add the root", *setting))
	default:
		r.replace(setting, name+"-ca.pem", encodings(trusted))
	}
}

// restrictsIntermediate reports whether ca has issued one of cas, and either constrains names or allows no CA below it.
// A chain that ends at the intermediate escapes both.
func restrictsIntermediate(ca *x509.Certificate, cas []*x509.Certificate) bool {
	constrainsNames := slices.ContainsFunc(ca.Extensions, func(e pkix.Extension) bool { return e.Id.Equal(oidNameConstraints) })
	if !constrainsNames && !ca.MaxPathLenZero {
		return false
	}
	return slices.ContainsFunc(cas, func(child *x509.Certificate) bool {
		return child.IsCA && !slices.Equal(child.RawSubject, ca.RawSubject) && certchain.Issued(ca, child)
	})
}

func (r *replacer) replace(setting *string, name string, certs [][]byte) {
	file := Copy{Path: filepath.Join(r.dir, name), Original: *setting}
	for _, der := range certs {
		file.Text = append(file.Text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	}
	r.copies = append(r.copies, file)
	*setting = file.Path
}

func encodings(certs []*x509.Certificate) (all [][]byte) {
	for _, cert := range certs {
		all = append(all, cert.Raw)
	}
	return all
}
