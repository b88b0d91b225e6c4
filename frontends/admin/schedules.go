package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// maxSchedules limits a page of schedules.
const maxSchedules = 1000

// describedRuns is enough runs to show an operator how the broker has read an expression.
const describedRuns = 3

func (s *Server) listSchedules(a *backend, r *http.Request) (list adminapi.ScheduleList, _ error) {
	p, err := newPager[*core.NamedSchedule](r, maxSchedules, "name", "next")
	if err != nil {
		return list, err
	}
	if err := a.selectSchedules(r.Context(), p); err != nil {
		return list, err
	}
	schedules, err := a.engine.Schedules()
	if err != nil {
		return list, err
	}
	reveal := s.revealContent(r)
	size := 0
	for i, selected := range p.items[:min(len(p.items), p.limit)] {
		one := *selected
		if reveal && !one.ByClient {
			if one, err = schedules.Named(r.Context(), one.Name); errors.Is(err, core.ErrNoSchedule) {
				continue
			} else if err != nil {
				return list, err
			}
			size += one.SizeBytes()
			fits := size <= maxResponseBytes && callerOf(r).memory.grantMessage(int64(one.SizeBytes()))
			if !fits && len(list.Schedules) > 0 {
				p.limit = i
				break
			}
		}
		out := apiSchedule(one, reveal)
		out.Error = schedules.Failure(one)
		if reveal { // a version would let a monitor test guesses at the message
			out.Version = scheduleVersion(out)
		}
		list.Schedules = append(list.Schedules, out)
	}
	_, list.Next, list.Count = p.page()
	return list, nil
}

// selectSchedules fills a page with schedules that lack their messages.
func (a *backend) selectSchedules(ctx context.Context, p *pager[*core.NamedSchedule]) error {
	p.inOrder = p.inOrder && p.count == nil // a count is exact
	from, _, _ := strings.Cut(p.start(), " ")
	size := 0
	return a.client.VisitSchedules(ctx, from, func(one core.NamedSchedule) bool {
		if !p.matches(one.Name, one.Queue, one.Topic, one.User) {
			return true
		}
		key := listKey{text: one.JobID() + " " + one.User}
		if p.sort == "next" {
			key.score = -float64(one.Next)
		}
		if p.inOrder && size > maxResponseBytes { // the page will end before this one
			p.more = true
		} else if !p.before(key) {
			size += len(one.Message.Body)
		}
		one.Message = core.Message{}
		return p.add(key, &one) && !p.more
	})
}

// apiSchedule converts a schedule, without its version.
func apiSchedule(s core.NamedSchedule, withMessage bool) adminapi.Schedule {
	out := adminapi.Schedule{
		Name: s.Name, Cron: s.Cron, Dialect: s.Dialect, Zone: s.Zone, Period: adminapi.Duration(s.Period),
		Queue: s.Queue, Topic: s.Topic, Next: fromMillis(s.Next), User: s.User,
	}
	if withMessage && !s.ByClient {
		out.Message = new(apiNewMessage(s.Message))
	}
	return out
}

func (a *backend) putSchedule(r *http.Request, req adminapi.ScheduleRequest) (adminapi.None, error) {
	schedules, err := a.engine.Schedules()
	if err != nil {
		return nil, err
	}
	describe, err := queryFlag(r, "describe")
	if err == nil && req.Dialect == "" {
		req.Dialect, err = schedules.DialectFor(r.Context(), r.PathValue("name"), req.Cron)
	}
	if err != nil {
		return nil, err
	}
	s, m, err := a.coreSchedule(adminapi.ScheduleDefinition{Name: r.PathValue("name"), ScheduleRequest: req})
	if err != nil {
		return nil, err
	}
	if err := a.checkSNSTopic(s.Topic); err != nil {
		return nil, err
	}
	cond, err := parseCondition(r, "schedule", s.Name)
	if err != nil {
		return nil, err
	}
	created, err := cond.client(a.clientFor(r)).PutSchedule(r.Context(), s, m)
	if err != nil || !describe {
		return nil, withQueueName(err, s.Queue)
	}
	runs, err := s.NextRuns(fromMillis(a.engine.Now()), describedRuns)
	callerOf(r).alternative = adminapi.SavedSchedule{Replaced: !created, Dialect: s.Dialect, Runs: runs}
	return nil, err
}

func (a *backend) deleteSchedule(r *http.Request) (adminapi.None, error) {
	name := r.PathValue("name")
	cond, err := parseCondition(r, "schedule", name)
	if err != nil {
		return nil, err
	}
	err = cond.client(a.client).RemoveSchedule(r.Context(), name)
	if errors.Is(err, core.ErrNoSchedule) {
		err = fmt.Errorf("%w: %.200s", err, name)
	}
	return nil, cond.missingAsChanged(err, core.ErrNoSchedule)
}

// coreSchedule validates and converts a named schedule. It does not check that the queue exists.
func (a *backend) coreSchedule(d adminapi.ScheduleDefinition) (s core.Schedule, m core.Message, err error) {
	switch {
	case d.Cron == "":
		return s, m, fmt.Errorf("%w: cron is required", core.ErrInvalidArgument)
	case d.Message.Delay != nil:
		return s, m, fmt.Errorf("%w: the message of a schedule cannot have a delay", core.ErrInvalidArgument)
	case d.Message.TTL < 0:
		return s, m, fmt.Errorf("%w: message.ttl must not be negative, got %v",
			core.ErrInvalidArgument, time.Duration(d.Message.TTL))
	case d.Message.DedupID != "":
		return s, m, fmt.Errorf("%w: omit dedup_id, because each run gets a new one", core.ErrInvalidArgument)
	case d.Queue != "" && isReserved(a.client, d.Queue):
		return s, m, fmt.Errorf("%w: a schedule cannot send to the internal queue %.300q",
			core.ErrInvalidArgument, d.Queue)
	}
	s = core.Schedule{Name: d.Name, Cron: d.Cron, Dialect: d.Dialect, Zone: d.Zone, Queue: d.Queue, Topic: d.Topic}
	if err := core.CheckSchedule(s); err != nil {
		return s, m, withHint(err, match.TopicHint(d.Topic))
	}
	m, err = coreMessage(d.Message)
	return s, m, err
}

// apiNewMessage is the inverse of coreMessage for the message of a schedule. It omits the default priority.
func apiNewMessage(m core.Message) adminapi.NewMessage {
	out := adminapi.NewMessage{Group: m.Group, ContentType: m.ContentType, TTL: adminapi.Duration(m.TTL)}
	if level := m.Priority.Level(); level != message.DefaultPriority {
		out.Priority = new(int(level))
	}
	body := m.Body
	for _, a := range m.Attributes {
		if a.AppliedEncoding() {
			body = message.EncodeBody(m.Body, slices.Values(m.Attributes))
		} else if a.Kind != core.AttributeUser {
			continue
		}
		x := adminapi.Attribute{Name: a.Name, Type: a.Type}
		x.Value, x.ValueBase64 = compactText(a.Value)
		out.Attributes = append(out.Attributes, x)
	}
	out.Body, out.BodyBase64 = compactText(body)
	return out
}
