package setup

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/leasemq/broker/internal/certchain"
	"github.com/leasemq/broker/internal/textfile"
)

// clusterCertificates holds the TLS files of a converted broker. The zero value stands for a broker without TLS.
type clusterCertificates struct {
	leaf    *x509.Certificate // the brokers' certificate
	brokers KeyPair
	witness KeyPair // empty if the CA is not available
	ca      string  // empty unless the broker's ca.pem is at the top of its chain
	caKey   string  // empty unless it was in the broker's directory
	issued  bool    // the certificates are new
}

// convertCertificates issues certificates with the broker's own CA. A certificate from another CA is kept, if it is valid
// for the nodes.
func convertCertificates(s *standalone, o convertOptions) (c clusterCertificates, err error) {
	if s.config.TLS.CertFile == "" || s.config.TLS.KeyFile == "" {
		if o.CAKey != "" {
			return c, fmt.Errorf("--ca-key has no use, because %s sets no TLS certificate", s.path)
		}
		return c, nil
	}
	certPath, certErr := s.find("tls.cert_file", s.config.TLS.CertFile)
	keyPath, keyErr := s.find("tls.key_file", s.config.TLS.KeyFile)
	if err := errors.Join(certErr, keyErr); err != nil {
		return c, err
	}
	old, err := textfile.ReadKeyPair(certPath, keyPath)
	if err != nil {
		return c, fmt.Errorf("load the certificate %s: %w", certPath, err)
	}
	key, err := textfile.ReadPEM(keyPath)
	if err != nil {
		return c, err
	}
	c.leaf = old.Leaf
	c.brokers = KeyPair{Cert: encodeChain(old.Certificate), Key: string(key)}

	caPath := findCA(old, s.dir, filepath.Dir(certPath))
	if caPath == "" && o.CAKey != "" {
		return c, fmt.Errorf("--ca-key needs the certificate of the CA that issued %s; save it as %s",
			certPath, filepath.Join(s.dir, CAFile))
	}
	if caPath == "" {
		return c, checkCoverage(old.Leaf, certPath, o)
	}
	if c.ca, err = readCertificatesOnly(caPath); err != nil {
		return c, err
	}

	caKeyPath := cmp.Or(o.CAKey, filepath.Join(filepath.Dir(caPath), caKeyFile))
	pair, err := textfile.ReadKeyPair(caPath, caKeyPath)
	generated := strings.HasPrefix(old.Leaf.Issuer.CommonName, caNamePrefix)
	if errors.Is(err, fs.ErrNotExist) && o.CAKey == "" && !generated {
		if err := checkCoverage(old.Leaf, certPath, o); err != nil {
			return c, fmt.Errorf("%w; or pass the key of %s with --ca-key FILE", err, caPath)
		}
		return c, nil
	}
	if err != nil {
		return c, fmt.Errorf("cannot sign the nodes' certificates with %s: %w\n"+
			"they need the private key of %s; pass it with --ca-key FILE, or, if you do not have it, "+
			"replace %s and its key with a certificate for all brokers from another CA", caKeyPath, err, caPath, certPath)
	}
	if o.CAKey == "" {
		key, err := textfile.ReadPEM(caKeyPath)
		if err != nil {
			return c, err
		}
		c.caKey = string(key)
	}
	err = c.issue(CertificateAuthority{pair.Leaf, pair.PrivateKey}, o)
	return c, err
}

// findCA returns the path of the first ca.pem in the directories that has signed a part of the chain, or "".
func findCA(chain tls.Certificate, dirs ...string) string {
	for _, dir := range dirs {
		path := filepath.Join(dir, CAFile)
		ca, err := readCertificate(path)
		if err != nil {
			continue
		}
		for _, der := range chain.Certificate {
			if cert, err := x509.ParseCertificate(der); err == nil && cert.CheckSignatureFrom(ca) == nil {
				return path
			}
		}
	}
	return ""
}

// issue adds the nodes to the names of the brokers' certificate, which keeps its key, and gives the witness its own.
func (c *clusterCertificates) issue(ca CertificateAuthority, o convertOptions) (err error) {
	hosts := appendHosts(hostsOf(c.leaf), certificateHosts(slices.Clone(o.Hosts), o.Nodes)...)
	if c.leaf, err = ca.issue(hosts, c.leaf.PublicKey); err != nil {
		return err
	}
	intermediate := ""
	if ca.cert.CheckSignatureFrom(ca.cert) != nil {
		intermediate = c.ca // clients may know only the root
	}
	c.brokers.Cert = encodeCertificate(c.leaf) + intermediate
	c.issued = true
	if i := slices.IndexFunc(o.Nodes, func(n initNode) bool { return n.Witness }); i >= 0 {
		c.witness, err = ca.GenerateServer([]string{o.Nodes[i].Host})
		c.witness.Cert += intermediate
	}
	return err
}

// checkCoverage returns an error unless a certificate is valid for the names that clients use for the brokers.
func checkCoverage(cert *x509.Certificate, path string, o convertOptions) error {
	missing := slices.Clone(o.Hosts)
	for _, n := range o.Nodes {
		if !n.Witness && !n.Local() { // on this machine, only the port changes
			missing = appendHosts(missing, n.Host)
		}
	}
	missing = slices.DeleteFunc(missing, func(host string) bool { return cert.VerifyHostname(host) == nil })
	if len(missing) == 0 {
		return nil
	}
	return fmt.Errorf("%s is not valid for %s, and this command cannot sign for its CA (%s); "+
		"replace it with a certificate for %s, or use names in --nodes that it covers", path, strings.Join(missing, ", "),
		cert.Issuer.CommonName, strings.Join(append(hostsOf(cert), missing...), ", "))
}

// readCertificatesOnly returns the certificates in a PEM file. It leaves out the CA's key, which such a file can hold too.
func readCertificatesOnly(path string) (string, error) {
	blocks, err := certchain.ReadBlocks(path, "CERTIFICATE")
	return encodeChain(blocks), err
}

func encodeChain(chain [][]byte) (text string) {
	for _, der := range chain {
		text += string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	}
	return text
}

// of returns a node's certificate and key, which are empty if it has none. A witness never gets those of the brokers,
// with which it could pose as one.
func (c clusterCertificates) of(n initNode) KeyPair {
	if n.Witness {
		return c.witness
	}
	return c.brokers
}

// nodeFiles returns the TLS files of a node's directory, by name.
func (c clusterCertificates) nodeFiles(n initNode) map[string]string {
	return withoutEmpty(map[string]string{CAFile: c.ca, serverFile: c.of(n).Cert, serverKeyFile: c.of(n).Key})
}

// operatorFiles returns the files that clients and "broker cert renew" need, by name.
func (c clusterCertificates) operatorFiles() map[string]string {
	files := map[string]string{CAFile: c.ca, caKeyFile: c.caKey}
	if c.issued {
		files[serverFile] = c.brokers.Cert
	}
	return withoutEmpty(files)
}

func withoutEmpty(files map[string]string) map[string]string {
	for name, text := range files {
		if text == "" {
			delete(files, name)
		}
	}
	return files
}
