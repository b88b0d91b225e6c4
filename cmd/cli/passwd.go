package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/leasemq/broker/plugins/passwd"
)

// maxPasswordBytes limits how many bytes "broker passwd" reads from standard input. It is not the maximum length of a
// password: package passwd enforces a lower limit for that.
const maxPasswordBytes = 1 << 10

func newPasswdCommand(std streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "passwd NAME",
		Short: "Hash a password and print an entry for users_file",
		Long: "Prompts for the password, or reads it from standard input and ignores a trailing newline. To add a\n" +
			"user, run 'broker passwd app >> users', add its rules to acl_file if you use one, and send SIGHUP\n" +
			"to the broker. To change a password, replace the user's line.",
		Args: cobra.ExactArgs(1),
	}
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error {
		password, err := readPassword(cmd.Context(), std)
		if err != nil {
			return err
		}
		line, err := passwd.Line(args[0], password)
		if err != nil {
			return fail(exitUsage, err)
		}
		_, err = fmt.Fprintln(std.out, line)
		return err
	})
	return cmd
}

func readPassword(ctx context.Context, std streams) (string, error) {
	if !isTerminal(std.in) {
		b, err := io.ReadAll(io.LimitReader(std.in, maxPasswordBytes))
		return strings.TrimRight(string(b), "\r\n"), err
	}
	var typed [2]string
	for i, prompt := range []string{"Password: ", "Again: "} {
		fmt.Fprint(std.err, prompt)
		var err error
		typed[i], err = readHidden(ctx, int(std.in.(*os.File).Fd()))
		fmt.Fprintln(std.err)
		if err != nil {
			return "", err
		}
	}
	if typed[0] != typed[1] {
		return "", errors.New("the passwords do not match")
	}
	return typed[0], nil
}

// readHidden reads a line from a terminal without showing what is typed.
//
// If ctx is canceled, it restores the terminal and returns. The goroutine that does the reading stays blocked until the
// process exits.
func readHidden(ctx context.Context, terminal int) (string, error) {
	before, err := term.GetState(terminal)
	if err != nil {
		return "", err
	}
	type line struct {
		text []byte
		err  error
	}
	read := make(chan line, 1)
	go func() {
		text, err := term.ReadPassword(terminal)
		read <- line{text, err}
	}()
	select {
	case l := <-read:
		return string(l.text), l.err
	case <-ctx.Done():
		return "", errors.Join(ctx.Err(), term.Restore(terminal, before))
	}
}
