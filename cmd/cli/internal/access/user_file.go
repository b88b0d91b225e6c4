package access

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/cmd/cli/internal/serve"
	"github.com/leasemq/broker/internal/atomicfile"
	"github.com/leasemq/broker/internal/textfile"
	"github.com/leasemq/broker/plugins/passwd"
)

// maxPasswordBytes limits how many bytes "broker user add" reads from standard input. It is not the maximum length of a
// password: package passwd enforces a lower limit for that.
const maxPasswordBytes = 1 << 10

// noUsersComment is what remains of a file without users, because the broker does not reload an empty file by itself.
const noUsersComment = "# One NAME:HASH line per user. Without such a line, this file admits nobody.\n"

// clusterFileNote explains the effect of editing a password file.
const clusterFileNote = "a standalone broker applies the edit within seconds; " +
	"in a cluster, it has no effect until you run 'broker definitions apply -c CONFIG'"

// usersFile is the password file that the "user" commands work on instead of a running broker.
type usersFile struct {
	settings *serve.SettingFlags
	path     string
	acl      string        // the "acl_file" setting
	listed   []passwd.User // the "users" setting
}

// addFlags adds --users-file and --config to a command. With either, the command calls offline instead of the broker, and
// refuses the flags in needBroker.
func (f *usersFile) addFlags(
	std command.Streams, cmd *cobra.Command, offline func(args []string) error, needBroker ...string,
) {
	config := *f.settings.Flags.Lookup("config")
	config.Usage = "work on the users_file of this configuration `FILE`"
	cmd.Flags().AddFlag(&config)
	cmd.Flags().StringVar(&f.path, "users-file", "", "work on this password `FILE` instead of a running broker")
	online := cmd.RunE
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		if !config.Changed && !cmd.Flags().Changed("users-file") {
			err := online(cmd, args)
			if command.HasExitCode(err, command.ExitCannotConnect) {
				err = fmt.Errorf("%w; to work on a password file instead, use --users-file or --config", err)
			}
			return err
		}
		for _, name := range append(needBroker, "admin") {
			if cmd.Flags().Changed(name) {
				return command.Failf(command.ExitUsage,
					"--%s needs a running broker, and cannot be combined with --users-file or --config", name)
			}
		}
		if err := f.find(std); err != nil {
			return err
		}
		return offline(args)
	})
}

// find locates the file. Errors elsewhere in the configuration are only warnings, so that they cannot delay a revocation.
func (f *usersFile) find(std command.Streams) error {
	loaded, err := f.settings.Load(new(cobra.Command)) // the commands have no flags for single settings
	f.acl = loaded.Config.ACLFile
	if c, ok := loaded.Config.Section("passwd").(*passwd.Config); ok {
		f.path = cmp.Or(f.path, c.UsersFile)
		f.listed = c.Users
	}
	if f.path == "" {
		const noFile = "no users_file is configured; use --users-file, or omit --config to manage a running broker"
		return command.Fail(command.ExitUsage, cmp.Or(err, errors.New(noFile)))
	}
	if err != nil {
		command.PrintEscaped(std.Err, "warning: %s\n", err)
	}
	return nil
}

func (f *usersFile) isListed(name string) bool {
	return slices.ContainsFunc(f.listed, func(u passwd.User) bool { return u.Name == name })
}

// replace puts a new line, which may be empty, in the place of the user's line, or at the end of the file. The check
// callback learns whether the user exists, and can refuse the edit. The result is UTF-8 with LF line ends.
func (f *usersFile) replace(
	ctx context.Context, std command.Streams, name, line string, check func(exists bool) error,
) error {
	return atomicfile.Edit(ctx, f.path, func(saved []byte) (text []byte, err error) {
		old, err := textfile.ReadAll(bytes.NewReader(saved), textfile.MaxBytes)
		if err != nil {
			return nil, command.Failf(command.ExitUsage, "%s: %v", f.path, err)
		}
		exists := false
		for l := range strings.Lines(string(old)) {
			if user, _, _ := strings.Cut(l, ":"); strings.TrimSpace(user) == name && !strings.HasPrefix(name, "#") {
				text = append(text, line...)
				line = ""
				exists = true
			} else {
				text = append(text, strings.TrimSuffix(l, "\n")+"\n"...)
			}
		}
		if err := check(exists); err != nil {
			return nil, err
		}
		text = append(text, line...)
		if len(text) == 0 {
			return []byte(noUsersComment), nil
		}
		users, err := passwd.ParseUsers(bytes.NewReader(text))
		if err != nil {
			return nil, command.Failf(command.ExitUsage,
				"%s was not changed, because the broker would reject it: %v", f.path, err)
		}
		// A file with malformed lines may be no password file at all, but they must not delay a revocation.
		if problems := users.Problems(); len(problems) > 0 && !exists {
			return nil, command.Failf(command.ExitUsage,
				"%s was not changed, because it is malformed: %s", f.path, problems[0])
		}
		f.warnOfProblems(std, users)
		return text, nil
	})
}

func (f *usersFile) warnOfProblems(std command.Streams, users *passwd.Users) {
	for _, problem := range users.Problems() {
		command.PrintEscaped(std.Err, "warning: %s: %s\n", f.path, problem)
	}
}

func (f *usersFile) add(ctx context.Context, std command.Streams, name string, generate, replace bool) (err error) {
	if f.isListed(name) {
		return command.Failf(command.ExitConflict, "user %q is defined by the users setting; change it there", name)
	}
	var password string
	if !generate {
		if password, err = readPassword(ctx, std); err != nil {
			return err
		}
	}
	var line string
	generate = password == ""
	if generate {
		password, line, err = passwd.Generate(name)
	} else {
		line, err = passwd.Line(name, password)
	}
	if err != nil {
		return command.Fail(command.ExitUsage, err)
	}
	err = f.replace(ctx, std, name, line+"\n", func(exists bool) error {
		if exists && !replace {
			return command.Failf(command.ExitConflict,
				"user %q already exists; use --replace to change the password", name)
		}
		return nil
	})
	if err != nil {
		return err
	}
	command.PrintEscaped(std.Err, "saved user %s in %s\n%s\n", name, f.path, clusterFileNote)
	if f.acl != "" && !replace {
		command.PrintEscaped(std.Err,
			"the user can do only what the rules in %s allow; see 'broker acl test --help'\n", f.acl)
	}
	if generate {
		fmt.Fprintln(std.Err, "the generated password is shown only once")
		_, err = fmt.Fprintln(std.Out, password)
	}
	return err
}

func (f *usersFile) remove(ctx context.Context, std command.Streams, name string) error {
	err := f.replace(ctx, std, name, "", func(exists bool) error {
		switch {
		case exists:
			return nil
		case f.isListed(name):
			return command.Failf(command.ExitConflict, "user %q is defined by the users setting; "+
				"remove it there and run 'broker reload' or, in a cluster, 'broker definitions apply'", name)
		}
		return command.Failf(command.ExitNotFound, "user %q is not in %s; see 'broker user ls'", name, f.path)
	})
	if err != nil {
		return err
	}
	command.PrintEscaped(std.Err, "removed user %s from %s\n%s\n", name, f.path, clusterFileNote)
	fmt.Fprintln(std.Err, "this does not revoke an SQS access key, "+
		"a JWT or a client certificate that the user may have, or stop subscriptions that were made with one; "+
		"'broker user disable' does")
	return nil
}

func (f *usersFile) list(std command.Streams, out *command.Output) error {
	text, err := textfile.Read(f.path, textfile.MaxBytes)
	if err != nil {
		return command.Fail(command.ExitUsage, err)
	}
	users, err := passwd.ParseUsers(bytes.NewReader(text))
	if err != nil {
		return command.Failf(command.ExitUsage, "%s: %v", f.path, err)
	}
	f.warnOfProblems(std, users)
	names := users.Names()
	t := command.Table{Header: []string{"NAME", "SOURCE"}}
	for _, name := range names {
		t.Add(name, "users_file")
	}
	for _, u := range f.listed {
		names = append(names, u.Name)
		t.Add(u.Name, "users")
	}
	return out.Show(names, t, names...)
}

func readPassword(ctx context.Context, std command.Streams) (string, error) {
	if !command.IsTerminal(std.In) {
		text, err := textfile.ReadAll(std.In, maxPasswordBytes)
		if err == nil {
			err = textfile.CheckUTF8(text)
		}
		if err != nil {
			return "", command.Failf(command.ExitUsage, "the password on standard input: %v", err)
		}
		return strings.TrimRight(string(text), "\n"), nil
	}
	var typed [2]string
	for i, prompt := range []string{"Password (empty to generate one): ", "Again: "} {
		fmt.Fprint(std.Err, prompt)
		var err error
		typed[i], err = readHidden(ctx, int(std.In.(*os.File).Fd()))
		fmt.Fprintln(std.Err)
		if err != nil || typed[0] == "" {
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
