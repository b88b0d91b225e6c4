package cli

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/internal/atomicfile"
)

func newCertCommand(std streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "cert",
		Short: "Renew the generated TLS certificate",
		Args:  onlyCommands,
		RunE:  needSubcommand,
	}
	cmd.AddCommand(newCertRenewCommand(std))
	return cmd
}

func newCertRenewCommand(std streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "renew [DIR]",
		Short: "Renew the certificate from 'broker init', or add a host name to it",
		Long: "Replaces server.pem in DIR, by default ./" + defaultInitDir + ", and in the node directories in DIR. The CA,\n" +
			"the private key and the existing names stay the same, so clients need no changes.\n" +
			"Running brokers load the new file by themselves.",
		Example: "  broker cert renew /etc/leasemq\n  broker cert renew --host mq.example.com",
		Args:    cobra.MaximumNArgs(1),
	}
	hosts := cmd.Flags().StringSlice("host", nil, "DNS `NAME` or IP address to add to the certificate")
	caKey := cmd.Flags().String("ca-key", "", "`FILE` with the CA's private key (default: DIR/"+caKeyFile+")")
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error {
		if err := checkHosts("--host", *hosts); err != nil {
			return err
		}
		dir, err := initDir(args)
		if err != nil {
			return err
		}
		cert, err := renewCertificate(dir, cmp.Or(*caKey, filepath.Join(dir, caKeyFile)), *hosts)
		if err != nil {
			return err
		}
		paths, err := findCertificateCopies(dir, cert)
		if err != nil {
			return err
		}
		for _, path := range paths {
			err := atomicfile.Edit(cmd.Context(), path, func([]byte) ([]byte, error) {
				return []byte(encodeCertificate(cert)), nil
			})
			if err != nil {
				return fmt.Errorf("replace %s: %w", path, err)
			}
			printEscaped(std.out, "Renewed %s\n", path)
		}
		_, err = fmt.Fprintf(std.out, "The certificate is valid until %s for: %s\n"+
			"If nodes run from other directories or machines, copy %s to each. No restart is needed.\n",
			cert.NotAfter.Format(time.DateOnly), strings.Join(hostsOf(cert), ", "), serverFile)
		return err
	})
	return cmd
}

// renewCertificate returns the successor of the certificate in dir. It keeps the key, so that a renewal replaces a
// single file, which is not secret.
func renewCertificate(dir, caKeyPath string, extraHosts []string) (*x509.Certificate, error) {
	ca, err := tls.LoadX509KeyPair(filepath.Join(dir, caFile), caKeyPath)
	if err != nil {
		return nil, fmt.Errorf("load the CA: %w; name the directory that you gave to 'broker init', or use --ca-key",
			err)
	}
	path := filepath.Join(dir, serverFile)
	old, err := readCertificate(path)
	if err != nil {
		return nil, err
	}
	if old.CheckSignatureFrom(ca.Leaf) != nil {
		return nil, failf(exitConflict, "%s was not issued by %s; renew it with its own CA", path, caFile)
	}
	return certificateAuthority{ca.Leaf, ca.PrivateKey}.issue(appendHosts(hostsOf(old), extraHosts...), old.PublicKey)
}

// findCertificateCopies returns the server certificates in dir and its subdirectories that have the key and issuer of cert.
func findCertificateCopies(dir string, cert *x509.Certificate) ([]string, error) {
	nested, err := fs.Glob(os.DirFS(dir), "*/"+serverFile)
	if err != nil {
		return nil, err
	}
	paths := []string{filepath.Join(dir, serverFile)}
	for _, name := range nested {
		path := filepath.Join(dir, name)
		old, err := readCertificate(path)
		if err != nil {
			return nil, err
		}
		sameKey := bytes.Equal(old.RawSubjectPublicKeyInfo, cert.RawSubjectPublicKeyInfo)
		if sameKey && bytes.Equal(old.RawIssuer, cert.RawIssuer) {
			paths = append(paths, path)
		}
	}
	return paths, nil
}

func readCertificate(path string) (*x509.Certificate, error) {
	text, err := os.ReadFile(path)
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

func hostsOf(cert *x509.Certificate) []string {
	hosts := slices.Clone(cert.DNSNames)
	for _, ip := range cert.IPAddresses {
		hosts = append(hosts, ip.String())
	}
	return hosts
}
