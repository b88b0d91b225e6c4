package core

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/broker/internal/cronexpr"
)

// Values of Schedule.Dialect.
const (
	DialectCrontab  = cronexpr.Crontab  // as in Debian's cron
	DialectActiveMQ = cronexpr.ActiveMQ // as in the header AMQ_SCHEDULED_CRON
)

// dialectAttribute names the system attribute that holds Schedule.Dialect. It comes before scheduleAttribute, so v0.2.0 takes
// it for a part of the message, and keeps it from run to run.
const dialectAttribute = "schedule-dialect"

// appendDialect adds the attribute for the schedule's dialect, if it has one.
func (s *Schedule) appendDialect(attributes []Attribute) []Attribute {
	if s.Dialect == cronexpr.Legacy {
		return attributes
	}
	return append(attributes, Attribute{Kind: AttributeSystem, Name: dialectAttribute, Value: []byte(s.Dialect)})
}

// cutDialect is the inverse of appendDialect.
func cutDialect(attributes []Attribute) (_ []Attribute, dialect string) {
	last := len(attributes) - 1
	if last < 0 || attributes[last].Kind != AttributeSystem || attributes[last].Name != dialectAttribute {
		return attributes, cronexpr.Legacy
	}
	return slices.Clip(attributes[:last]), string(attributes[last].Value)
}

// checkDialect refuses a schedule that a node with v0.2.0 would run at other times, or not at all, if it became the primary.
func (x *Schedules) checkDialect(s *Schedule) error {
	if s.Cron == "" || s.Dialect == cronexpr.Legacy || x.checkDialects == nil {
		return nil
	}
	err := x.checkDialects()
	if err == nil || cronexpr.SameAsLegacy(s.Cron, s.Zone, s.Dialect) {
		return nil
	}
	return fmt.Errorf("%w: v0.2.0 would misread the cron expression %.100q, and %w", ErrUpgradePending, s.Cron, err)
}

// DialectFor returns the dialect in which an operator's schedule is saved if the operator names none. An edit that keeps
// the expression must keep its times, and therefore its dialect. Any other expression is in DialectCrontab.
func (x *Schedules) DialectFor(ctx context.Context, name, expression string) (string, error) {
	switch old, err := x.Named(ctx, name); {
	case err != nil && !errors.Is(err, ErrNoSchedule):
		return "", err
	case err == nil && old.Cron == expression:
		return old.Dialect, nil
	}
	return DialectCrontab, nil
}
