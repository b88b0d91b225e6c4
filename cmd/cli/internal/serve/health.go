package serve

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// NewHealthCommand returns the command "broker health".
func NewHealthCommand(std command.Streams, settings *SettingFlags) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "health",
		Short: "Check whether a node is ready, for container health checks",
		Long: "Exits with 0 if the node is ready and with 1 if it is not. No login is needed. Without --admin, the command\n" +
			"finds the node's admin listener through the configuration file and the BROKER_* environment variables.\n" +
			"Of a list of addresses, it checks only the first that responds, so give a container's check a single one.",
		Example: "  broker health\n  broker health --live --config broker.yaml\n" +
			"  broker health --admin https://mq.example.org:9335 --ca ca.pem",
		Args: cobra.NoArgs,
	}
	c := command.AddClient(cmd)
	cmd.Flags().AddFlag(settings.Flags.Lookup("config"))
	live := cmd.Flags().Bool("live", false, "check only that the node needs no restart (/livez)")
	primary := cmd.Flags().Bool("primary", false, "also require that the node is the primary or standalone (/primaryz)")
	timeout := command.NewDuration(cmd, "timeout", 4*time.Second, "how long to wait for the response")
	cmd.MarkFlagsMutuallyExclusive("live", "primary")
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		check := adminapi.CheckReadiness
		if *live {
			check = adminapi.CheckLiveness
		} else if *primary {
			check = adminapi.CheckPrimary
		}
		// A configuration error alone does not fail the check, because the node may be running with an earlier, valid
		// version of the file. The error is reported only if the check fails.
		var configErr error
		if !cmd.Flags().Changed("admin") && os.Getenv("BROKER_ADMIN") == "" {
			var loaded *configs.Loaded
			var err error
			loaded, configErr = settings.Load(cmd)
			if c.Address, err = localAdminURL(loaded.Config); err != nil {
				return errors.Join(err, configErr)
			}
		}
		ctx, cancel := context.WithTimeout(cmd.Context(), *timeout)
		defer cancel()
		if err := c.CheckHealth(ctx, check, std.Err); err != nil {
			return errors.Join(err, configErr)
		}
		_, err := fmt.Fprintln(std.Out, "ok")
		return err
	})
	return cmd
}

// localAdminURL returns the URL at which a process on the node's machine reaches the plain admin listener. That
// listener is open even if the node also serves TLS.
func localAdminURL(cfg configs.Config) (string, error) {
	addr, err := cfg.Resolve(cfg.Admin.Listen)
	if err != nil {
		return "", fmt.Errorf("admin.listen: %w", err)
	}
	host, port, _ := net.SplitHostPort(addr) // Resolve returns a valid address
	if port == "0" {
		return "", errors.New("admin.listen has no fixed port; give the node's address with --admin")
	}
	if net.ParseIP(host).IsUnspecified() {
		host = "127.0.0.1" // a listener on "::" accepts IPv4 too
	}
	return "http://" + net.JoinHostPort(host, port), nil
}
