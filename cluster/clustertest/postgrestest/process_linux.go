package postgrestest

import (
	"os"
	"syscall"
)

// processAttributes returns attributes that make the server exit if the test process dies.
//
// PostgreSQL refuses to run as root. If the test runs as root, the attributes select an unprivileged user, and
// ownership of dir is transferred to that user.
func processAttributes(dir string) (*syscall.SysProcAttr, error) {
	attr := &syscall.SysProcAttr{Pdeathsig: syscall.SIGQUIT}
	if os.Geteuid() != 0 {
		return attr, nil
	}
	const nobody = 65534
	attr.Credential = &syscall.Credential{Uid: nobody, Gid: nobody}
	return attr, os.Chown(dir, nobody, nobody)
}
