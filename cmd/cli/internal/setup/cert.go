package setup

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/internal/atomicfile"
	"github.com/leasemq/broker/internal/certchain"
	"github.com/leasemq/broker/internal/textfile"
)

// NewCertCommand returns the command "broker cert".
func NewCertCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "cert",
		Short: "Renew the generated TLS certificate",
		Args:  command.OnlyCommands,
		RunE:  command.NeedSubcommand,
	}
	cmd.AddCommand(newCertRenewCommand(std))
	return cmd
}

func newCertRenewCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "renew [DIR]",
		Short: "Renew the certificate from 'broker init', or add a host name to it",
		Long: "Replaces server.pem in DIR, by default ./" + DefaultInitDir + ", and in the node directories in DIR. The CA,\n" +
			"the private keys and the existing names stay the same, so clients need no changes. --host does not apply\n" +
			"to the witness, which has its own certificate. Running nodes load the new file by themselves.",
		Example: "  broker cert renew /etc/leasemq\n  broker cert renew --host mq.example.com",
		Args:    cobra.MaximumNArgs(1),
	}
	hosts := cmd.Flags().StringSlice("host", nil, "DNS `NAME` or IP address to add to the certificate")
	caKey := cmd.Flags().String("ca-key", "", "`FILE` with the CA's private key (default: DIR/"+caKeyFile+")")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		if err := checkHosts("--host", *hosts); err != nil {
			return err
		}
		dir, err := initDir(args)
		if err != nil {
			return err
		}
		renewed, err := renewCertificates(dir, cmp.Or(*caKey, filepath.Join(dir, caKeyFile)), *hosts)
		if err != nil {
			return err
		}
		for _, path := range slices.Sorted(maps.Keys(renewed)) {
			err := atomicfile.Edit(cmd.Context(), path, func([]byte) ([]byte, error) {
				return replaceLeaf(path, renewed[path])
			})
			if err != nil {
				return fmt.Errorf("replace %s: %w", path, err)
			}
			command.PrintEscaped(std.Out, "Renewed %s\n", path)
		}
		cert := renewed[filepath.Join(dir, serverFile)]
		_, err = fmt.Fprintf(std.Out, "The certificate is valid until %s for: %s\n"+
			"If nodes run from other directories or machines, copy each node's own %s to it. No restart is needed.\n",
			cert.NotAfter.Format(time.DateOnly), strings.Join(hostsOf(cert), ", "), serverFile)
		return err
	})
	return cmd
}

// renewCertificates returns, by path, the successors of the certificates that the CA has issued in dir and its
// subdirectories. They keep their keys, so that a renewal replaces a single file per node, which is not secret.
func renewCertificates(dir, caKeyPath string, extraHosts []string) (map[string]*x509.Certificate, error) {
	pair, err := textfile.ReadKeyPair(filepath.Join(dir, CAFile), caKeyPath)
	if err != nil {
		return nil, fmt.Errorf("load the CA: %w; name the directory that you gave to 'broker init', or use --ca-key",
			err)
	}
	ca := CertificateAuthority{pair.Leaf, pair.PrivateKey}
	path := filepath.Join(dir, serverFile)
	old, err := readCertificate(path)
	if err != nil {
		return nil, err
	}
	if old.CheckSignatureFrom(ca.cert) != nil {
		return nil, command.Failf(command.ExitConflict,
			"%s was not issued by %s; renew it with its own CA", path, CAFile)
	}
	brokers, err := ca.issue(appendHosts(hostsOf(old), extraHosts...), old.PublicKey)
	if err != nil {
		return nil, err
	}
	renewed := map[string]*x509.Certificate{path: brokers}
	nested, err := fs.Glob(os.DirFS(dir), "*/"+serverFile)
	if err != nil {
		return nil, err
	}
	for _, name := range nested {
		path := filepath.Join(dir, name)
		switch old, err := readCertificate(path); {
		case err != nil:
			return nil, err
		case old.CheckSignatureFrom(ca.cert) != nil: // belongs to another installation
		case bytes.Equal(old.RawSubjectPublicKeyInfo, brokers.RawSubjectPublicKeyInfo):
			renewed[path] = brokers
		default: // a witness, which must not get the names of the brokers
			if renewed[path], err = ca.issue(hostsOf(old), old.PublicKey); err != nil {
				return nil, err
			}
		}
	}
	return renewed, nil
}

// replaceLeaf returns a certificate file with a new first certificate. The intermediate CAs after it stay, because clients
// may know only the root.
func replaceLeaf(path string, leaf *x509.Certificate) ([]byte, error) {
	chain, err := certchain.ReadBlocks(path, "CERTIFICATE")
	if err != nil {
		return nil, err
	}
	intermediates := chain[min(1, len(chain)):]
	return []byte(encodeCertificate(leaf) + encodeChain(intermediates)), nil
}

func readCertificate(path string) (*x509.Certificate, error) {
	text, err := textfile.ReadPEM(path)
	if err != nil {
		return nil, err
	}
	block, _ := pem.Decode(text)
	if block == nil {
		return nil, errors.New("no certificate found in " + path)
	}
	cert, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return cert, nil
}

// hostsOf returns the names and addresses for which clients accept a certificate.
func hostsOf(cert *x509.Certificate) []string {
	hosts := slices.Clone(cert.DNSNames)
	if len(hosts) == 0 { // OpenSSL and Java then check the common name
		hosts = appendHosts(hosts, cert.Subject.CommonName)
	}
	for _, ip := range cert.IPAddresses {
		hosts = appendHosts(hosts, ip.String())
	}
	return hosts
}
