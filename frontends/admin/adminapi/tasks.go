package adminapi

import (
	"time"
)

var ListTasks = Operation[None, TaskList]{
	Method: "GET", Path: "/api/v1/queues/{queue}/tasks",
	Role: RoleMonitor, Action: "task.list",
	ID: "listTasks", Tag: "tasks",
	Summary: "List the recent tasks of a queue",
	Parameters: []Parameter{
		queueName,
		{
			Name:        "limit",
			Description: "Number of tasks.",
			Type:        "integer",
			Schema:      "minimum: 1, maximum: 10, default: 10",
		},
	},
	Result: "The tasks, newest first.",
	Errors: []int{404},
}

var StartTask = Operation[TaskRequest, Task]{
	Method: "POST", Path: "/api/v1/queues/{queue}/tasks",
	Role: RoleOperator, Action: "task.start",
	ID: "startTask", Tag: "tasks",
	Summary: "Start moving, redriving, replaying or deleting messages",
	Description: "A queue can have one active task that moves and one that deletes. A task fails after 36 hours. " +
		"If one of the filter's IDs matches no message, the request fails with no_message and changes " +
		"nothing.",
	Parameters:  []Parameter{queueName},
	Example:     `{"destination": "archive", "rate": 100}`,
	Status:      201,
	Result:      "The new task.",
	Alternative: &Response{Status: 200, Result: "The result of a dry run.", Body: TaskPreview{}},
	Errors:      []int{404, 409, 429},
}

// StartTaskDryRun returns StartTask with the response type of a request that sets DryRun.
func StartTaskDryRun() Operation[TaskRequest, TaskPreview] {
	return Operation[TaskRequest, TaskPreview](StartTask)
}

var PreviewTask = Operation[TaskRequest, DiscardEstimate]{
	Method: "POST", Path: "/api/v1/queues/{queue}/tasks/preview",
	Role: RoleOperator, Action: "task.preview", Audit: AuditRead,
	ID: "previewTask", Tag: "tasks",
	Summary:    "Estimate what the destinations of a move would discard",
	Parameters: []Parameter{queueName},
	Example:    `{"destination": "orders"}`,
	Result:     "The estimate. Nothing was changed.",
	Errors:     []int{404},
}

var CancelTask = Operation[None, TaskProgress]{
	Method: "DELETE", Path: "/api/v1/queues/{queue}/tasks/{task}",
	Role: RoleOperator, Action: "task.cancel",
	ID: "cancelTask", Tag: "tasks",
	Summary:     "Cancel a task",
	Description: "Messages that have been moved stay at the destination.",
	Parameters: []Parameter{
		queueName,
		{Name: "task", Description: "ID of the task.", Example: "1f"},
	},
	Result: "The task was canceled.",
	Errors: []int{404},
}

// TaskRequest holds options of a task.
//
//openapi:request
type TaskRequest struct {
	// If omitted, each message returns to the queue from which it was dead-lettered.
	Destination string `json:"destination,omitempty"`
	// Messages per second. The default is 0, which means unlimited.
	Rate int `json:"rate,omitzero" schema:"minimum: 0, maximum: 500"`
	// Filter selects messages in any state, and must have a condition. Without it, the task moves the ready messages.
	Filter *MessageFilter `json:"filter,omitzero"`
	// Most messages to take. The default is all.
	Count int64 `json:"count,omitzero" schema:"nullable: false, minimum: 1"`
	// Delete the messages. Needs a filter and no destination.
	Delete bool `json:"delete,omitzero"`
	DryRun bool `json:"dry_run,omitzero"` // only count the messages
	// Select entries of the queue's history. Needs a filter. Without delete, the task replays them: it sends copies to
	// the destination, which defaults to the queue itself. Unless the filter has an id, a ref or an outcome, a replay
	// takes only acknowledged messages.
	History bool `json:"history,omitzero"`
	// Replay even if a FIFO group has messages in the destination, which consumers then get before the copies.
	// Otherwise, such a replay fails with would_reorder, and so does its dry run.
	AllowReorder bool `json:"allow_reorder,omitzero"`
	// Replay even if the history does not cover the whole period. Otherwise, such a replay fails with
	// history_incomplete if its filter has from or newer_than.
	AllowIncomplete bool `json:"allow_incomplete,omitzero"`
}

// TaskPreview is the result of a dry run.
type TaskPreview struct {
	Matched int64 `json:"matched"`          // messages that the task would select now
	Partial bool  `json:"partial,omitzero"` // the count stopped after 20 seconds, so more messages may match
	// Matches that a redrive would leave in the queue, because they have no source queue to return to.
	Skipped int64 `json:"skipped,omitzero"`
	// When the count began. As a condition of the filter, it keeps the task from taking messages that arrive later.
	AsOf     Time             `json:"as_of,omitzero"`
	Coverage *HistoryCoverage `json:"coverage,omitzero"`
}

// HistoryCoverage says what a history covers of the period that a filter selects. Absent if it covers all of it.
type HistoryCoverage struct {
	Summary string       `json:"summary"` // a description of what is covered and what is not
	Gaps    []HistoryGap `json:"gaps"`    // ordered by their start; they may overlap
}

// HistoryGap is a period in which a queue has finished messages that cannot be replayed.
type HistoryGap struct {
	From   time.Time `json:"from"`
	Until  time.Time `json:"until"` // exclusive
	Reason string    `json:"reason" schema:"enum: [disabled, aged_out, yielded, skipped, no_content, erased, sharded, unknown, several]"`
}

// Task is a background task that moves messages between queues, or deletes them.
type Task struct {
	TaskProgress
	ID      string `json:"id"`
	Source  string `json:"source"`
	History bool   `json:"history,omitzero"` // the task selects entries of the source's history
	// Absent if messages return to their source queues or are deleted.
	Destination string `json:"destination,omitempty"`
	// The task has a filter.
	//
	// The filter is not shown, because it may quote a message.
	Filtered bool `json:"filtered,omitzero"`
	// Messages per second. Absent if unlimited.
	Rate  int    `json:"rate,omitzero"`
	State string `json:"state" schema:"enum: [running, completed, cancelling, cancelled, failed]"`
	// Why the task failed.
	Failure   string    `json:"failure,omitempty" schema:"enum: [no_destination, no_origin, destination_full, unreadable, time_over, too_large]"`
	StartedAt time.Time `json:"started_at"`
	// Ready messages when the task started. With a filter, the matches found so far.
	Total     int64 `json:"total"`
	Expired   int64 `json:"expired,omitzero"`    // messages that expired, or entries that were gone or damaged, at their turn
	Skipped   int64 `json:"skipped,omitzero"`    // messages without a source queue, or entries without content
	Examined  int64 `json:"examined,omitzero"`   // messages examined so far
	ToExamine int64 `json:"to_examine,omitzero"` // messages in the source queue when the task started
}

// TaskList holds recent tasks.
type TaskList struct {
	Tasks []Task `json:"tasks"`
}

// TaskProgress is the result of canceling a task.
type TaskProgress struct {
	Action  string `json:"action" schema:"enum: [move, redrive, delete, replay]"`
	Moved   int64  `json:"moved"`   // messages moved or replayed so far
	Deleted int64  `json:"deleted"` // messages deleted so far
}
