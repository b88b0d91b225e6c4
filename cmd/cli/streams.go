package cli

import "io"

// streams holds a command's stdin, stdout and stderr. Results go to stdout and diagnostics to stderr.
type streams struct {
	in  io.Reader
	out io.Writer
	err io.Writer
}
