package access

import (
	"cmp"
	"errors"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/cmd/cli/internal/serve"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

const roleFlagHelp = "admin `ROLE`: monitor, operator, admin or none"

// NewUserCommand returns the command "broker user".
func NewUserCommand(std command.Streams, settings *serve.SettingFlags) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "user",
		Short: "Manage users, their access keys and their quotas",
		Long: "A change through any node applies to the whole cluster. With --users-file or --config, the commands\n" +
			"add, rm and ls work on a password file instead, and need no running broker.",
		Example: "  broker user add lamp-7 --generate --rule 'topic readwrite lamps/7/#'\n" +
			"  broker user disable lamp-7\n" +
			"  broker user add ann --users-file users",
		Args: command.OnlyCommands,
		RunE: command.Action(command.NeedSubcommand),
	}
	c := command.AddClient(cmd)
	f := &usersFile{settings: settings}
	remove := newUserRemoveCommand(std, c)
	f.addFlags(std, remove, func(args []string) error { return f.remove(remove.Context(), std, args[0]) }, "keep-webhooks")
	list := newDefinitionListCommand(std, c, adminapi.ListUsers,
		[]string{"NAME", "STATE", "PASSWORD", "ROLE", "SOURCE"},
		func(p *adminapi.UserList) ([]adminapi.User, string) { return p.Users, p.Next }, userRow)
	f.addFlags(std, list, func([]string) error {
		return f.list(std, &command.Output{Format: list.Flag("output").Value.String(), Writer: std.Out})
	}, "search", "count")
	cmd.AddCommand(
		newUserAddCommand(std, c, f),
		newUserSetCommand(std, c),
		remove,
		newUserAdoptCommand(std, c),
		list,
		newAccessKeyCommand(std, c),
		newQuotaCommand(std, c),
	)
	enable := &cobra.Command{Use: "enable NAME", Short: "Let a disabled user log in again", Args: cobra.ExactArgs(1)}
	command.AddDiscardFlag(enable)
	enable.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		return changeDefinition(cmd, std, c, command.At(adminapi.EnableUser, args[0]), nil, "enabled user "+args[0])
	})
	cmd.AddCommand(newUserDisableCommand(std, c), enable)
	return cmd
}

func newUserRemoveCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "rm NAME",
		Short: "Remove a user's password, access keys, role, permissions and webhooks",
		Long: "The user's connections are closed, and their bindings, SNS subscriptions and forwarding rules stop.\n" +
			"The webhooks that the user has subscribed as an operator pause until 'broker sns resume'.\n" +
			"Deny rules and queued messages remain. The name is also disabled if a file still grants it access, or if a\n" +
			"subscription might otherwise keep working.\n" +
			"With --config or --users-file, only the password is removed.",
		Args: cobra.ExactArgs(1),
	}
	keep := cmd.Flags().Bool("keep-webhooks", false,
		"take over the webhooks that the user has subscribed as an operator, so that they keep running")
	command.AddDiscardFlag(cmd)
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		op := command.At(adminapi.DeleteUser, args[0])
		if *keep {
			op = command.With(op, "keep_webhooks", "true")
		}
		return changeDefinition(cmd, std, c, op, nil, "removed user "+args[0])
	})
	return cmd
}

func newUserAdoptCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "adopt NAME",
		Short: "Give a user the subscriptions, rules and schedules of former users with that name",
		Long: "When a removed name returns with another secret, the former user's subscriptions, webhooks, bindings,\n" +
			"rules and schedules stay stopped. This restarts them with the permissions of the present user.\n" +
			"'broker status' and 'broker schedule ls' show them under the user removed:NAME.",
		Args: cobra.ExactArgs(1),
	}
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		if err := command.Call(cmd.Context(), c, command.At(adminapi.AdoptForUser, args[0]), nil, nil); err != nil {
			return err
		}
		command.PrintEscaped(std.Err, "user %s has adopted what its former users set up\n", args[0])
		return nil
	})
	return cmd
}

func newUserDisableCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "disable NAME",
		Short: "Disconnect a user, and refuse every password, key, JWT and certificate with that name",
		Args:  cobra.ExactArgs(1),
	}
	exact := cmd.Flags().Bool("exact", false,
		"accept a name such as jwt:ann, which does not block the messaging clients of ann, "+
			"a user name that an admin token also has, or one that no client can have")
	command.AddDiscardFlag(cmd)
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		op := command.At(adminapi.DisableUser, args[0])
		if *exact {
			op = command.With(op, "exact", "true")
		}
		return changeDefinition(cmd, std, c, op, nil, "disabled user "+args[0])
	})
	return cmd
}

func userRow(u adminapi.User) []string {
	password := "no"
	source := sourceText(u.Source)
	if u.HasPassword {
		password = "yes"
	}
	if u.RoleSource != nil && sourceText(u.RoleSource) != source {
		source += "; role: " + sourceText(u.RoleSource)
	}
	return []string{u.Name, enabledText(!u.Disabled && u.DisabledAs == ""), password, cmp.Or(u.Role, "-"), source}
}

func enabledText(enabled bool) string {
	if enabled {
		return "enabled"
	}
	return "disabled"
}

func newUserAddCommand(std command.Streams, c *command.Client, f *usersFile) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "add NAME",
		Short: "Add a user",
		Long: "Prompts for the password, or reads it from standard input and ignores a trailing newline. If it is\n" +
			"empty, a random password is generated and printed. A missing password file is created.",
		Args: cobra.ExactArgs(1),
	}
	var user adminapi.NewUser
	generate := cmd.Flags().Bool("generate", false, "generate and print a password without asking for one")
	replace := cmd.Flags().Bool("replace", false,
		"change the password if the user exists, which closes the user's connections")
	cmd.Flags().StringVar(&user.Role, "role", "", roleFlagHelp)
	cmd.Flags().StringArrayVar(&user.Rules, "rule", nil,
		"ACL `RULE` for the user, such as 'queue read orders'; repeatable")
	cmd.MarkFlagsMutuallyExclusive("replace", "rule")
	command.AddDiscardFlag(cmd)
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) (err error) {
		ctx := cmd.Context()
		user.Name = args[0]
		if !*generate {
			if user.Password, err = readPassword(ctx, std); err != nil {
				return err
			}
		}
		if *replace {
			update := adminapi.UserUpdate{
				Password:         user.Password,
				GeneratePassword: user.Password == "",
				Role:             user.Role,
			}
			err := changeDefinition(cmd, std, c, command.At(adminapi.UpdateUser, user.Name), update,
				"saved user "+user.Name)
			if !command.HasExitCode(err, command.ExitNotFound) {
				return err
			}
		}
		return changeDefinition(cmd, std, c, adminapi.CreateUser, user, "added user "+user.Name)
	})
	f.addFlags(std, cmd, func(args []string) error {
		return f.add(cmd.Context(), std, args[0], *generate, *replace)
	}, "role", "rule")
	return cmd
}

func newUserSetCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Change a user's password or admin role",
		Long: "A new password closes the user's connections. A role can also go to cert:NAME, jwt:NAME,\n" +
			"oidc:NAME or group:NAME.",
		Args: cobra.ExactArgs(1),
	}
	var update adminapi.UserUpdate
	ask := cmd.Flags().Bool("password", false, "prompt for a new password, or read it from standard input")
	cmd.Flags().BoolVar(&update.GeneratePassword, "generate", false, "generate and print a new password")
	cmd.Flags().StringVar(&update.Role, "role", "", roleFlagHelp)
	cmd.MarkFlagsOneRequired("password", "generate", "role")
	cmd.MarkFlagsMutuallyExclusive("password", "generate")
	command.AddDiscardFlag(cmd)
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) (err error) {
		if *ask {
			if update.Password, err = readPassword(cmd.Context(), std); err != nil {
				return err
			}
			update.GeneratePassword = update.Password == ""
		}
		return changeDefinition(cmd, std, c, command.At(adminapi.UpdateUser, args[0]), update, "saved user "+args[0])
	})
	return cmd
}

func newAccessKeyCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "key",
		Short: "Add, remove and list the access keys of SQS and SNS clients",
		Long:  "A key has the permissions and quotas of its user. To rotate it, add a second key to that user.",
		Args:  command.OnlyCommands,
		RunE:  command.Action(command.NeedSubcommand),
	}
	var key adminapi.NewAccessKey
	add := &cobra.Command{
		Use:   "add NAME",
		Short: "Add an access key with that ID, and print its generated secret",
		Args:  cobra.ExactArgs(1),
	}
	file := add.Flags().String("secret-file", "", "`FILE` with the secret to use instead")
	add.Flags().StringVar(&key.User, "user", "",
		"`NAME` of the key's user (default: that of the replaced key, or the ID)")
	add.Flags().BoolVar(&key.Replace, "replace", false, "change the secret if the key exists")
	add.Flags().StringArrayVar(&key.Rules, "rule", nil,
		"ACL `RULE` to add for the key's user, such as 'queue read orders'; repeatable")
	add.MarkFlagsMutuallyExclusive("replace", "rule")
	command.AddDiscardFlag(add)
	add.RunE = command.Action(func(cmd *cobra.Command, args []string) (err error) {
		key.ID = args[0]
		if *file != "" {
			if key.Secret, err = command.ReadCredential(*file, ""); err != nil || key.Secret == "" {
				return command.Failf(command.ExitUsage,
					"--secret-file: %w", cmp.Or(err, errors.New("the file is empty")))
			}
		}
		return changeDefinition(cmd, std, c, adminapi.CreateAccessKey, key, "saved access key "+key.ID)
	})
	list := newDefinitionListCommand(std, c, adminapi.ListAccessKeys,
		[]string{"ID", "USER", "STATE", "SOURCE"},
		func(p *adminapi.AccessKeyList) ([]adminapi.AccessKey, string) { return p.AccessKeys, p.Next },
		func(k adminapi.AccessKey) []string {
			state := enabledText(!k.Disabled)
			if k.Unreadable {
				state = "unreadable"
			}
			return []string{k.ID, k.User, state, sourceText(k.Source)}
		})
	cmd.AddCommand(add, list, newDefinitionRemoveCommand(std, c, adminapi.DeleteAccessKey,
		"access key", "Remove an access key, which ends its waiting requests"))
	return cmd
}
