package adminapi

import "time"

var scheduleName = Parameter{
	Name:        "name",
	Description: "Name of the schedule, or the job ID of a client's schedule.",
	Example:     "nightly-report",
}

var ListSchedules = Operation[None, ScheduleList]{
	Method: "GET", Path: "/api/v1/schedules",
	Role: RoleMonitor, Action: "schedule.list",
	ID: "listSchedules", Tag: "schedules",
	Summary: "List schedules",
	Description: "Includes the schedules that clients have created with headers. Only operators see messages, " +
		"and only those of named schedules.",
	Parameters: []Parameter{
		pageLimit, pageAfter, listSearch, listReverse, listCount,
		{
			Name:        "sort",
			Description: "The order. With next, the earliest run comes first.",
			Schema:      "enum: [name, next], default: name",
		},
	},
	Result: "A page of schedules.",
}

var PutSchedule = Operation[ScheduleRequest, None]{
	Method: "PUT", Path: "/api/v1/schedules/{name}",
	Role: RoleOperator, Action: "schedule.put",
	ID: "putSchedule", Tag: "schedules",
	Summary: "Create or replace a schedule",
	Parameters: []Parameter{
		scheduleName, ifVersion,
		{Name: "describe", Type: "boolean", Description: "Respond with the status 200 and the next runs."},
	},
	Alternative: &Response{Status: 200, Result: "The schedule was stored, and describe is set.", Body: SavedSchedule{}},
	Example:     `{"cron": "30 2 * * *", "zone": "Europe/Berlin", "queue": "orders", "message": {"body": "report"}}`,
	Result:      "The schedule was stored.",
	Errors:      []int{404, 409, 422, 429, 507},
}

var DeleteSchedule = Operation[None, None]{
	Method: "DELETE", Path: "/api/v1/schedules/{name}",
	Role: RoleOperator, Action: "schedule.delete",
	ID: "deleteSchedule", Tag: "schedules",
	Summary:     "Remove a schedule",
	Description: "The messages of earlier runs stay in their queues.",
	Parameters:  []Parameter{scheduleName, ifVersion},
	Result:      "The schedule was removed.",
	Errors:      []int{404, 409},
}

// ScheduleRequest says when and where to send a message. Set either queue or topic. The message cannot have a delay or
// a deduplication ID.
//
//openapi:request
type ScheduleRequest struct {
	// Five fields: minute, hour, day of the month, month and day of the week. Alternatively, a shorthand such as @daily.
	Cron string `json:"cron" schema:"minLength: 1"`
	// The rules by which cron is read. The default is crontab, but a replacement with the same expression keeps its rules.
	// In a definitions file, a schedule without a dialect has the times that it had in v0.2.0.
	Dialect string `json:"dialect,omitempty" schema:"enum: [crontab, activemq]"`
	// IANA time zone, such as Europe/Berlin. The default is UTC.
	Zone    string     `json:"zone,omitempty"`
	Queue   string     `json:"queue,omitempty"`
	Topic   string     `json:"topic,omitempty"`
	Message NewMessage `json:"message" schema:"required: false"`
}

// SavedSchedule describes a schedule that has just been stored.
type SavedSchedule struct {
	Replaced bool        `json:"replaced"`          // a schedule with that name existed
	Dialect  string      `json:"dialect,omitempty"` // absent if the schedule keeps the rules of v0.2.0
	Runs     []time.Time `json:"runs"`              // the next three, with the offset of the schedule's zone
}

// ScheduleDefinition is a named schedule.
type ScheduleDefinition struct {
	Name string `json:"name"`
	ScheduleRequest
}

// Schedule is a message that the broker sends repeatedly.
type Schedule struct {
	Name    string      `json:"name"`              // for a client's schedule, the job ID
	Cron    string      `json:"cron,omitempty"`    // absent if the schedule has a period
	Dialect string      `json:"dialect,omitempty"` // crontab or activemq; absent for a period, and for the rules of v0.2.0
	Zone    string      `json:"zone,omitempty"`    // absent for UTC
	Period  Duration    `json:"period,omitzero"`   // only a client's schedule can have one
	Queue   string      `json:"queue,omitempty"`
	Topic   string      `json:"topic,omitempty"`
	Next    time.Time   `json:"next"`            // when the next run is due
	Error   string      `json:"error,omitempty"` // why that run is overdue; the broker keeps trying
	User    string      `json:"user,omitempty"`  // of the client that created the schedule with headers
	Message *NewMessage `json:"message,omitempty"`
	Version uint64      `json:"version,omitzero"` // for if_version; only operators see it
}

// ScheduleList is a page of schedules.
type ScheduleList struct {
	Schedules []Schedule `json:"schedules"`
	// The after parameter for the next page. Absent on the last page.
	Next  string     `json:"next,omitempty"`
	Count *ListCount `json:"count,omitzero"`
}
