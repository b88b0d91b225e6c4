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

// maxPasswordBytes bounds what is read of standard input; auth takes less.
const maxPasswordBytes = 1 << 10

func newPasswdCommand(std streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "passwd NAME",
		Short: "Print the line of a user for users_file",
		Long: "The password is asked for, or read from standard input, where it may end with a newline. To add a user:\n" +
			"broker passwd app >> users, and then SIGHUP to the broker.",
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
		return "", errors.New("that was not the same twice")
	}
	return typed[0], nil
}

// readHidden reads a line of a terminal that does not show it. An interrupted one
// shows again what is typed; the read itself ends with the process.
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
