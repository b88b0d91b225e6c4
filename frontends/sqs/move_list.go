package sqs

import (
	"slices"

	"github.com/leasemq/broker/core"
)

// maxMoveResults is the maximum number of move tasks that ListMessageMoveTasks returns.
const maxMoveResults = core.MoveTasksKept

func listMessageMoveTasks(req *request) error {
	const action = "ListMessageMoveTasks"
	p := &req.params
	if p.move.source == nil {
		return missing("SourceArn")
	}
	limit := 1
	if p.maxResults.isSet() {
		if p.maxResults.n < 1 || p.maxResults.n > maxMoveResults {
			return invalidParameter("MaxResults", "You must enter a number that's between 1 and 10.")
		}
		limit = int(p.maxResults.n)
	}
	source, err := req.moveQueue(p.move.source, "SourceArn")
	if err != nil {
		return err
	}
	tasks, err := req.client.MoveTasks(uncancelable(), source.Name, core.MoveTasksKept)
	if err != nil {
		return mapNoQueue(err, "SourceArn")
	}
	tasks = slices.DeleteFunc(tasks, func(t core.MoveTask) bool { return t.Delete }) // SQS has no such task
	tasks = tasks[:min(len(tasks), limit)]
	w := &req.response
	w.open(action)
	w.beginList("Results")
	for i := range tasks {
		w.beginItem("ListMessageMoveTasksResultEntry")
		req.writeMoveTask(&tasks[i])
		w.endItem("ListMessageMoveTasksResultEntry")
	}
	w.endList()
	w.close(action, req.id())
	return nil
}

func (req *request) writeMoveTask(t *core.MoveTask) {
	w := &req.response
	if t.State == core.MoveRunning {
		w.plainField("TaskHandle", req.moveHandle(t))
	}
	w.plainField("Status", moveStatus(t.State))
	w.field("SourceArn", bytesOf(req.arn(t.Source)))
	if t.Destination != "" {
		w.field("DestinationArn", bytesOf(req.arn(t.Destination)))
	}
	if t.Rate > 0 {
		w.intField("MaxNumberOfMessagesPerSecond", int64(t.Rate))
	}
	w.intField("ApproximateNumberOfMessagesMoved", t.Moved)
	w.intField("ApproximateNumberOfMessagesToMove", t.ToMove)
	if t.State == core.MoveFailed {
		w.plainField("FailureReason", moveFailureCode(t.Failure))
	}
	w.intField("StartedTimestamp", t.StartedAt)
}

func moveStatus(s core.MoveState) string {
	switch s {
	case core.MoveRunning:
		return "RUNNING"
	case core.MoveCompleted:
		return "COMPLETED"
	case core.MoveCancelling:
		return "CANCELLING"
	case core.MoveCancelled:
		return "CANCELLED"
	}
	return "FAILED"
}

// moveFailureCode returns the FailureReason of a failed move task. A failure for which AWS defines no reason gets the
// closest SQS error code.
func moveFailureCode(f core.MoveFailure) string {
	switch f {
	case core.MoveFailureNoDestination:
		return faultNoQueue.info().code
	case core.MoveFailureNoOrigin:
		return "CouldNotDetermineMessageSource"
	case core.MoveFailureFull:
		return faultOverLimit.info().code
	case core.MoveFailureTooLarge:
		return faultInvalidParameter.info().code
	case core.MoveFailureTime:
		return faultTimeout.info().code
	}
	return faultInternal.info().code
}
