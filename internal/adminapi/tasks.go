package adminapi

import (
	"time"
)

// TaskRequest starts a task that moves or deletes messages. If Destination is empty, each message returns to the queue
// that it was dead-lettered from. Messages that have no queue to return to are skipped.
type TaskRequest struct {
	Destination string `json:"destination,omitempty"`
	Rate        int    `json:"rate,omitzero"` // messages per second, up to 500; 0 means unlimited
	// Filter selects messages in any state, and must have a condition. Without it, the task moves the ready messages.
	Filter *MessageFilter `json:"filter,omitzero"`
	Count  int64          `json:"count,omitzero"`   // most messages to take; if omitted, all
	Delete bool           `json:"delete,omitzero"`  // delete the messages; needs a Filter
	DryRun bool           `json:"dry_run,omitzero"` // start no task, and respond with a TaskPreview
}

// TaskPreview is the result of a dry run.
type TaskPreview struct {
	Matched int64 `json:"matched"`
	// Partial is set if the queue was too long to count in one request. More messages may then match.
	Partial bool `json:"partial,omitzero"`
}

// Task describes a background task that moves messages between queues, like an SQS message move task, or deletes them.
type Task struct {
	TaskProgress
	ID          string    `json:"id"`
	Source      string    `json:"source"`
	Destination string    `json:"destination,omitempty"`
	Filtered    bool      `json:"filtered,omitzero"` // the filter is not shown, because it may quote a message
	Rate        int       `json:"rate,omitzero"`
	State       string    `json:"state"`             // running, completed, cancelling, cancelled or failed
	Failure     string    `json:"failure,omitempty"` // reason, if the state is failed
	StartedAt   time.Time `json:"started_at"`
	Total       int64     `json:"total"`            // ready messages when the task started; with a filter, matches so far
	Expired     int64     `json:"expired,omitzero"` // messages that expired instead of being moved
	Skipped     int64     `json:"skipped,omitzero"` // messages that have no queue to return to
	Examined    int64     `json:"examined,omitzero"`
	ToExamine   int64     `json:"to_examine,omitzero"` // messages in the source queue when the task started
}

// TaskList lists a queue's recent tasks, newest first.
type TaskList struct {
	Tasks []Task `json:"tasks"`
}

// TaskProgress reports what a task has done so far. It is also the response to a cancellation.
type TaskProgress struct {
	Action  string `json:"action"` // move, redrive or delete
	Moved   int64  `json:"moved"`
	Deleted int64  `json:"deleted"`
}
