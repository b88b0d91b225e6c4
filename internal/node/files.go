package node

import (
	"errors"
	"fmt"
	"log/slog"

	"github.com/leasemq/broker/cluster/identity"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/plugins/passwd"
)

// ErrFile is why a node does not start whose settings name a file that is absent
// or malformed.
var ErrFile = errors.New("unusable file")

// files are what a node has read from the files that its settings name.
type files struct {
	certs  *certificates          // nil: none are configured
	users  *parsed[passwd.Users]  // nil: none are configured
	access *parsed[access.Policy] // nil: all may do everything
}

// CheckFiles reads the files that c names as Run does, and tells what is wrong with
// them: each mistake is an ErrFile. Warnings are of what Run would log. It is for a c
// that has passed c.Check.
func CheckFiles(c configs.Config) (warnings []string, err error) {
	f, err := openFiles(c, slog.Default())
	if err != nil {
		return nil, err
	}
	return f.warnings(c), nil
}

// openFiles reads all files that c names.
func openFiles(c configs.Config, log *slog.Logger) (f files, err error) {
	var errs []error
	check := func(err error) {
		if err != nil {
			errs = append(errs, fmt.Errorf("%w: %w", ErrFile, err))
		}
	}
	if c.TLS.CertFile != "" {
		f.certs, err = openCertificates(c.TLS, log)
		check(err)
	}
	f.users, err = openParsed("users", c.UsersFile, passwd.ParseUsers)
	check(err)
	f.access, err = openParsed("acl", c.ACLFile, access.Parse)
	check(err)
	if c.Cluster.On() {
		check(checkClusterFiles(c.Cluster))
	}
	return f, errors.Join(errs...)
}

// checkClusterFiles reads what the node reads again when it needs it.
func checkClusterFiles(c configs.Cluster) error {
	if c.SecretFile != "" {
		if _, err := identity.ReadSecret(c.SecretFile); err != nil {
			return fmt.Errorf("cluster.secret_file: %w", err)
		}
	}
	if c.NATS == "" {
		return nil
	}
	for _, f := range []struct{ key, name string }{
		{"cluster.nats_user_file", c.NATSUserFile},
		{"cluster.nats_system_user_file", c.NATSSystemUserFile},
	} {
		if f.name == "" {
			continue
		}
		if _, _, err := readUser(f.name); err != nil {
			return fmt.Errorf("%s: %w", f.key, err)
		}
	}
	return nil
}

// warnings tells what of the files has no effect.
func (f files) warnings(c configs.Config) []string {
	if p := f.access.get(); p != nil && p.Named() && f.users == nil && len(c.SQS.AccessKeys) == 0 {
		return []string{"acl_file has lines of users, and nobody has a name: there are neither users_file nor sqs.access_keys"}
	}
	return nil
}
