package cli

import (
	"cmp"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func newScheduleCommand(std streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "schedule",
		Short:   "Send messages on a cron schedule",
		Example: "  broker schedule add nightly --cron '30 2 * * *' --zone Europe/Berlin --queue jobs report",
		Args:    onlyCommands,
		RunE:    action(needSubcommand),
	}
	c := addClient(cmd)
	remove := &cobra.Command{Use: "rm NAME", Short: "Remove a schedule", Args: cobra.ExactArgs(1)}
	remove.RunE = action(func(cmd *cobra.Command, args []string) error {
		if err := call(cmd.Context(), c, at(adminapi.DeleteSchedule, args[0]), nil, nil); err != nil {
			return err
		}
		printEscaped(std.err, "removed schedule %s\n", args[0])
		return nil
	})
	cmd.AddCommand(newScheduleAddCommand(std, c), newScheduleListCommand(std, c), remove)
	return cmd
}

func newScheduleListCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List the schedules, including those of clients", Args: cobra.NoArgs}
	out := addOutput(cmd, std.out, "table")
	cmd.RunE = action(func(cmd *cobra.Command, _ []string) error {
		all, err := fetchList(cmd.Context(), c, adminapi.ListSchedules, new(listFlags),
			func(p *adminapi.ScheduleList) ([]adminapi.Schedule, string) { return p.Schedules, p.Next },
			func(s adminapi.Schedule) string { return s.Name + " " + s.User })
		if err != nil {
			return err
		}
		t := table{header: []string{"NAME", "WHEN", "ZONE", "DESTINATION", "NEXT", "USER"}}
		var names []string
		for _, s := range all {
			when := cmp.Or(s.Cron, "every "+time.Duration(s.Period).String())
			to := "queue " + s.Queue
			if s.Topic != "" {
				to = "topic " + s.Topic
			}
			t.add(s.Name, when, dash(s.Zone), to, s.Next.Format(time.RFC3339), dash(s.User))
			names = append(names, s.Name)
		}
		return out.show(all, t, names...)
	})
	return cmd
}

func newScheduleAddCommand(std streams, c *client) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "add NAME [BODY|-]",
		Short: "Create or replace a schedule",
		Long:  "Needs --cron, and either --queue or --topic. Reads the body like 'broker pub'.",
		Args:  cobra.RangeArgs(1, 2),
	}
	var message messageFlags
	message.addTo(cmd)
	var req adminapi.ScheduleRequest
	f := cmd.Flags()
	f.StringVar(&req.Cron, "cron", "", "cron `EXPRESSION`: minute, hour, day of the month, month and day of the week")
	f.StringVar(&req.Zone, "zone", "", "time `ZONE`, such as Europe/Berlin (default: UTC)")
	f.StringVar(&req.Queue, "queue", "", "send to this `QUEUE`")
	f.StringVar(&req.Topic, "topic", "", "publish to this `TOPIC`")
	cmd.RunE = action(func(cmd *cobra.Command, args []string) error {
		switch {
		case req.Cron == "":
			return failf(exitUsage, "--cron is required, such as --cron '30 2 * * *' for 02:30 every day")
		case (req.Queue == "") == (req.Topic == ""):
			return failf(exitUsage, "give either --queue or --topic")
		}
		if err := message.prepare(cmd); err != nil {
			return err
		}
		body, err := readBody(std, args[1:])
		if err != nil {
			return err
		}
		req.Message = message.with(body)
		if err := call(cmd.Context(), c, at(adminapi.PutSchedule, args[0]), req, nil); err != nil {
			return err
		}
		warn(std.err, match.TopicHint(req.Topic))
		printEscaped(std.err, "saved schedule %s\n", args[0])
		return nil
	})
	return cmd
}
