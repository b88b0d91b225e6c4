package admin

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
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
	p, err := newPager[adminapi.Schedule](r, maxSchedules, "name", "next")
	if err != nil {
		return list, err
	}
	p.inOrder = false // all schedules are visited, so the count is exact
	reveal := s.revealContent(r)
	err = a.client.VisitSchedules(r.Context(), func(one core.NamedSchedule) {
		if !p.matches(one.Name, one.Queue, one.Topic, one.User) {
			return
		}
		out := apiSchedule(one, reveal)
		out.Error = a.engine.ScheduleFailure(one)
		key := listKey{text: one.Name + " " + one.User}
		if p.sort == "next" {
			key.score = -float64(one.Next)
		}
		p.add(key, out)
		if out.Message != nil {
			shortenSchedules(p)
		}
	})
	if err != nil {
		return list, err
	}
	list.Schedules, list.Next, list.Count = p.page()
	if reveal { // a version would let a monitor test guesses at the message
		for i, one := range list.Schedules {
			list.Schedules[i].Version = scheduleVersion(one)
		}
	}
	return list, nil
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

// shortenSchedules ends the page before the schedule whose body would take it over maxResponseBytes.
func shortenSchedules(p *pager[adminapi.Schedule]) {
	size := 0
	for i, one := range p.items {
		if m := one.Message; m != nil {
			size += len(m.Body) + len(m.BodyBase64)
		}
		if i > 0 && size > maxResponseBytes {
			p.limit = min(p.limit, i)
			p.items = slices.Delete(p.items, i+1, len(p.items)) // frees their bodies
			p.keys = p.keys[:i+1]
			return
		}
	}
}

func (a *backend) putSchedule(r *http.Request, req adminapi.ScheduleRequest) (adminapi.None, error) {
	describe, err := queryFlag(r, "describe")
	if err == nil && req.Dialect == "" {
		req.Dialect, err = a.engine.DialectFor(r.Context(), r.PathValue("name"), req.Cron)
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
