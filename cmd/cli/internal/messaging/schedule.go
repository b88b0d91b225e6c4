package messaging

import (
	"cmp"
	"context"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// NewScheduleCommand returns the command "broker schedule".
func NewScheduleCommand(std command.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "schedule",
		Short:   "Send messages on a cron schedule",
		Example: "  broker schedule add nightly --cron '30 2 * * *' --zone Europe/Berlin --queue jobs report",
		Args:    command.OnlyCommands,
		RunE:    command.Action(command.NeedSubcommand),
	}
	c := command.AddClient(cmd)
	remove := &cobra.Command{Use: "rm NAME", Short: "Remove a schedule", Args: cobra.ExactArgs(1)}
	remove.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		if err := command.Call(cmd.Context(), c, command.At(adminapi.DeleteSchedule, args[0]), nil, nil); err != nil {
			return err
		}
		command.PrintEscaped(std.Err, "removed schedule %s\n", args[0])
		return nil
	})
	cmd.AddCommand(newScheduleAddCommand(std, c), newScheduleListCommand(std, c), remove)
	return cmd
}

func newScheduleListCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List the schedules, including those of clients", Args: cobra.NoArgs}
	out := command.AddOutput(cmd, std.Out, "table")
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) error {
		all, err := command.FetchList(cmd.Context(), c, adminapi.ListSchedules, new(command.ListFlags),
			func(p *adminapi.ScheduleList) ([]adminapi.Schedule, string) {
				for i := 0; i < len(p.Schedules) && out.Format == "table"; i++ {
					p.Schedules[i].Message = nil // the table omits them, and they can be large
				}
				return p.Schedules, p.Next
			},
			func(s adminapi.Schedule) string { return s.Name + " " + s.User })
		if err != nil {
			return err
		}
		t := command.Table{Header: []string{"NAME", "WHEN", "ZONE", "DESTINATION", "NEXT", "USER"}}
		var names []string
		for _, s := range all {
			when := cmp.Or(s.Cron, "every "+time.Duration(s.Period).String())
			to := "queue " + s.Queue
			if s.Topic != "" {
				to = "topic " + s.Topic
			}
			next := s.Next.Format(time.RFC3339)
			if s.Error != "" {
				next += " (overdue)"
			}
			t.Add(s.Name, when, command.Dash(s.Zone), to, next, command.Dash(s.User))
			names = append(names, s.Name)
		}
		return out.Show(all, t, names...)
	})
	return cmd
}

func newScheduleAddCommand(std command.Streams, c *command.Client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "add NAME [BODY|-]",
		Short: "Create or replace a schedule",
		Long:  "Needs --cron, and either --queue or --topic. Reads the body like 'broker pub', and prints the next runs.",
		Args:  cobra.RangeArgs(1, 2),
	}
	var message messageFlags
	message.addTo(cmd)
	var req adminapi.ScheduleRequest
	f := cmd.Flags()
	f.StringVar(&req.Cron, "cron", "",
		"`EXPRESSION` as in a crontab: minute, hour, day of the month, month and day of the week")
	f.StringVar(&req.Zone, "zone", "", "time `ZONE`, such as Europe/Berlin (default: UTC)")
	f.StringVar(&req.Queue, "queue", "", "send to this `QUEUE`")
	f.StringVar(&req.Topic, "topic", "", "publish to this `TOPIC`")
	cmd.RunE = command.Action(func(cmd *cobra.Command, args []string) error {
		switch {
		case req.Cron == "":
			return command.Failf(command.ExitUsage,
				"--cron is required, such as --cron '30 2 * * *' for 02:30 every day")
		case (req.Queue == "") == (req.Topic == ""):
			return command.Failf(command.ExitUsage, "give either --queue or --topic")
		}
		if err := message.prepare(cmd); err != nil {
			return err
		}
		body, err := readBody(std, args[1:])
		if err != nil {
			return err
		}
		req.Message = message.with(body)
		saved, err := saveSchedule(cmd.Context(), c, args[0], req)
		if err != nil {
			return err
		}
		command.Warn(std.Err, match.TopicHint(req.Topic))
		printSavedSchedule(std.Err, args[0], saved)
		return nil
	})
	return cmd
}

// saveSchedule stores a schedule. The description is empty if the broker runs v0.2.0.
func saveSchedule(
	ctx context.Context, c *command.Client, name string, req adminapi.ScheduleRequest,
) (saved adminapi.SavedSchedule, _ error) {
	put := command.At(adminapi.PutSchedule, name)
	described := adminapi.Operation[adminapi.ScheduleRequest, adminapi.SavedSchedule](put)
	err := command.Call(ctx, c, command.With(described, "describe", "true"), req, &saved)
	if err != nil && strings.Contains(err.Error(), `unknown query parameter "describe"`) {
		err = command.Call(ctx, c, put, req, nil)
	}
	return saved, err
}

func printSavedSchedule(w io.Writer, name string, saved adminapi.SavedSchedule) {
	verb := "saved"
	if saved.Replaced {
		verb = "replaced"
	}
	command.PrintEscaped(w, "%s schedule %s\n", verb, name)
	if saved.Replaced && saved.Dialect == "" {
		command.Warn(w, "the unchanged expression keeps the rules of v0.2.0; for those of a crontab, remove the schedule first")
	}
	label := "next runs:"
	for _, at := range saved.Runs {
		command.PrintEscaped(w, "%-10s %s\n", label, at.Format("Mon "+time.RFC3339))
		label = ""
	}
}
