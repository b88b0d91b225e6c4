package admin

import (
	"fmt"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/cronexpr"
)

// importedDialect returns the dialect of a schedule in a file. One without a dialect has the times that it had in v0.2.0,
// unless that version refused it. The stored schedule's dialect, which may be empty, stays if it gives those times.
func importedDialect(d *adminapi.ScheduleRequest, stored string) string {
	if d.Dialect != cronexpr.Legacy {
		return d.Dialect
	}
	if _, err := cronexpr.Parse(d.Cron, d.Zone, cronexpr.Legacy); err != nil {
		return cronexpr.Crontab
	}
	if stored != cronexpr.Legacy && cronexpr.SameAsLegacy(d.Cron, d.Zone, stored) {
		return stored
	}
	return cronexpr.Legacy
}

// missingSNSTopic returns the name of the SNS topic that a topic stands for, if SNS is on and lacks it.
func (a *backend) missingSNSTopic(topic string) (name string, missing bool) {
	name, isSNS := strings.CutPrefix(topic, "sns/")
	if !isSNS {
		return "", false
	}
	service, _ := a.client.Service("sns")
	topics, ok := service.(interface{ HasTopic(name string) bool })
	return name, ok && !topics.HasTopic(name)
}

// checkSNSTopic refuses a schedule for an SNS topic that does not exist, as the core does for a queue.
func (a *backend) checkSNSTopic(topic string) error {
	if name, missing := a.missingSNSTopic(topic); missing {
		return fmt.Errorf("%w: the SNS topic %.300q does not exist; create it with 'broker sns create'",
			core.ErrInvalidArgument, name)
	}
	return nil
}

// warnOfMissingSNSTopics runs once the file's SNS topics have been planned. It refuses nothing, because a schedule outlives
// its topic, and every export must be importable.
func (im *definitionsImport) warnOfMissingSNSTopics() {
	planned := map[string]bool{}
	for _, change := range im.out.Changes {
		planned[change] = true
	}
	for _, d := range im.file.Schedules {
		if name, missing := im.queues.missingSNSTopic(d.Topic); missing && !planned["create SNS topic "+name] {
			im.out.Warnings = append(im.out.Warnings,
				fmt.Sprintf("schedule %s: the SNS topic %q does not exist, and is not in the file", d.Name, name))
		}
	}
}
