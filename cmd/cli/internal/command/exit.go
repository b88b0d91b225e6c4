package command

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"
)

// Exit codes. Scripts depend on them, so they must not change.
const (
	ExitOK            = 0
	ExitError         = 1
	ExitUsage         = 2 // invalid command line or configuration
	ExitNotFound      = 3
	ExitCannotConnect = 4
	ExitUnauthorized  = 5
	ExitConflict      = 6
	ExitTimeout       = 7
	ExitNotPrimary    = 8
)

// failure is an error with an exit code.
type failure struct {
	code int
	err  error
}

func (f *failure) Error() string { return f.err.Error() }
func (f *failure) Unwrap() error { return f.err }

// Fail attaches an exit code to err. It returns nil if err is nil.
func Fail(code int, err error) error {
	if err == nil {
		return nil
	}
	return &failure{code: code, err: err}
}

// Failf is like Fail for a formatted error.
func Failf(code int, format string, args ...any) error {
	return Fail(code, fmt.Errorf(format, args...))
}

// Action wraps a command's RunE function so that every error from RunE has an exit code. The default code is ExitError.
//
// As a result, the only errors without an exit code are those from cobra's argument parser. The Report function
// therefore treats every error without a code as a usage error.
func Action(f func(cmd *cobra.Command, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		err := f(cmd, args)
		if known := (*failure)(nil); err == nil || errors.As(err, &known) {
			return err
		}
		return Fail(ExitError, err)
	}
}

// Report prints err and returns the exit code.
func Report(w io.Writer, cmd *cobra.Command, err error) int {
	if err == nil {
		return ExitOK
	}
	text := err.Error()
	// Show a plain cancellation as "interrupted". Compare the text instead of using errors.Is, which would also match a
	// cancellation that is joined with other errors. Those other errors must be shown.
	if text == context.Canceled.Error() {
		text = "interrupted"
	}
	PrintEscaped(w, "%s: %s\n", cmd.CommandPath(), text)
	if known := (*failure)(nil); errors.As(err, &known) {
		return known.code
	}
	fmt.Fprintf(w, "Usage: %s\nTry '%s --help'.\n", cmd.UseLine(), cmd.CommandPath())
	return ExitUsage
}

// HasExitCode reports whether err carries the exit code.
func HasExitCode(err error, code int) bool {
	f, ok := errors.AsType[*failure](err)
	return ok && f.code == code
}
