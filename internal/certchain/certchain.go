// Package certchain applies two of OpenSSL's rules that package tls lacks, for imported configurations. OpenSSL completes
// its own certificate chain from the CAs that it knows, and it trusts an intermediate CA only if it also has its root.
package certchain

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"github.com/leasemq/broker/internal/textfile"
)

// ReadBlocks returns the contents of the blocks of one type in a PEM file.
func ReadBlocks(path, blockType string) (all [][]byte, _ error) {
	text, err := textfile.ReadPEM(path)
	if err != nil {
		return nil, err
	}
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == blockType {
			all = append(all, block.Bytes)
		}
	}
	return all, nil
}

// Read returns the certificates in a PEM file. Like [x509.CertPool.AppendCertsFromPEM], it skips malformed ones.
func Read(path string) (all []*x509.Certificate, _ error) {
	blocks, err := ReadBlocks(path, "CERTIFICATE")
	for _, der := range blocks {
		if cert, err := x509.ParseCertificate(der); err == nil {
			all = append(all, cert)
		}
	}
	return all, err
}

// hashLink matches the names that "openssl rehash" creates. OpenSSL reads no other certificate in a directory.
var hashLink = regexp.MustCompile(`^[0-9a-f]{8}\.[0-9]+$`)

func readFileOrDirectory(path string) (all []*x509.Certificate, _ error) {
	entries, err := os.ReadDir(path)
	if err != nil {
		return Read(path)
	}
	for _, entry := range entries {
		if hashLink.MatchString(entry.Name()) {
			certs, _ := Read(filepath.Join(path, entry.Name())) // OpenSSL also skips a dangling link
			all = append(all, certs...)
		}
	}
	return all, nil
}

// Complete appends the intermediate CAs of a certificate that has none yet. It finds them in the sources, which are PEM
// files or directories of hash links.
func Complete(pair *tls.Certificate, sources ...string) error {
	if len(pair.Certificate) > 1 || isRoot(pair.Leaf) {
		return nil
	}
	var cas []*x509.Certificate
	for _, path := range sources {
		certs, err := readFileOrDirectory(path)
		if err != nil {
			return fmt.Errorf("read the intermediate CAs: %w", err)
		}
		cas = append(cas, certs...)
	}
	// A renewed CA can be there together with its expired certificate.
	slices.SortStableFunc(cas, func(a, b *x509.Certificate) int { return b.NotAfter.Compare(a.NotAfter) })
	for last := pair.Leaf; ; {
		i := slices.IndexFunc(cas, func(ca *x509.Certificate) bool { return Issued(ca, last) })
		if i < 0 || isRoot(cas[i]) {
			return nil
		}
		last = cas[i]
		pair.Certificate = append(pair.Certificate, last.Raw)
		cas = slices.DeleteFunc(cas, last.Equal) // two CAs may have signed each other
	}
}

// Issued reports whether ca has signed cert.
func Issued(ca, cert *x509.Certificate) bool {
	return bytes.Equal(cert.RawIssuer, ca.RawSubject) &&
		ca.CheckSignature(cert.SignatureAlgorithm, cert.RawTBSCertificate, cert.Signature) == nil
}

// isRoot reports whether a certificate is self-signed. Like OpenSSL, it does not check the signature, whose algorithm may
// be obsolete.
func isRoot(cert *x509.Certificate) bool {
	namesOtherKey := len(cert.AuthorityKeyId) > 0 && len(cert.SubjectKeyId) > 0 &&
		!bytes.Equal(cert.AuthorityKeyId, cert.SubjectKeyId)
	return bytes.Equal(cert.RawIssuer, cert.RawSubject) && !namesOtherKey
}

// RequireRoot returns an error unless a peer's chain leads to a root among cas. The chain must be empty, or have passed the
// verification of package tls, which is content with any of cas.
func RequireRoot(cas, chain []*x509.Certificate, usage x509.ExtKeyUsage, now time.Time) error {
	intermediates := slices.DeleteFunc(slices.Clone(cas), isRoot)
	if len(chain) == 0 || len(intermediates) == 0 {
		return nil
	}
	options := x509.VerifyOptions{
		Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{usage}, CurrentTime: now,
	}
	for _, ca := range cas {
		if isRoot(ca) {
			options.Roots.AddCert(ca)
		}
	}
	for _, ca := range append(intermediates, chain[1:]...) {
		options.Intermediates.AddCert(ca)
	}
	if _, err := chain[0].Verify(options); err != nil {
		return fmt.Errorf("the CA file has no valid root for the certificate %q: %w", chain[0].Subject, err)
	}
	return nil
}
