package postgrestest

import (
	"os"
	"syscall"
)

// processAttributes makes the server exit if the test process dies. PostgreSQL refuses to run as root, so for root it
// also selects an unprivileged user and makes that user the owner of dir.
func processAttributes(dir string) (*syscall.SysProcAttr, error) {
	attr := &syscall.SysProcAttr{Pdeathsig: syscall.SIGQUIT}
	if os.Geteuid() != 0 {
		return attr, nil
	}
	const nobody = 65534
	attr.Credential = &syscall.Credential{Uid: nobody, Gid: nobody}
	return attr, os.Chown(dir, nobody, nobody)
}
