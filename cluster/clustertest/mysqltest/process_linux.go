package mysqltest

import "syscall"

// processAttributes returns attributes that make the server exit if the test process dies.
func processAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}
