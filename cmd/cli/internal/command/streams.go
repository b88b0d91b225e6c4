package command

import "io"

// Streams holds a command's stdin, stdout and stderr. Results go to stdout and diagnostics to stderr.
type Streams struct {
	In  io.Reader
	Out io.Writer
	Err io.Writer
}
