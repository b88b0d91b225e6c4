package sqs

import (
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/go-json-experiment/json"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// moveParams holds the parameters of the message move task actions.
type moveParams struct {
	source      text    // SourceArn
	destination text    // DestinationArn
	handle      text    // TaskHandle
	rate        integer // MaxNumberOfMessagesPerSecond
}

// moveParam decodes a parameter of a move task action, such as SourceArn, into p. It returns false if the JSON key is
// not such a parameter.
func (s *scanner) moveParam(key string, p *moveParams) (known bool, err error) {
	switch key {
	case "SourceArn":
		p.source, err = s.str()
	case "DestinationArn":
		p.destination, err = s.str()
	case "TaskHandle":
		p.handle, err = s.str()
	case "MaxNumberOfMessagesPerSecond":
		p.rate, err = s.integer()
	default:
		return false, nil
	}
	return true, err
}

// set stores a move task parameter, such as SourceArn, from a Query request. It returns false for any other parameter
// name.
func (p *moveParams) set(name string, value text) bool {
	switch name {
	case "SourceArn":
		p.source = value
	case "DestinationArn":
		p.destination = value
	case "TaskHandle":
		p.handle = value
	case "MaxNumberOfMessagesPerSecond":
		p.rate = parseInteger(value)
	default:
		return false
	}
	return true
}

// moveQueue looks up the source or destination queue of a move task by its ARN. Errors name the given request
// parameter, such as SourceArn.
func (req *request) moveQueue(arn text, parameter string) (core.Queue, error) {
	parts := awswire.SplitARN(arn.view())
	wellFormed := len(parts) == 6 && parts[0] == "arn" && parts[2] == "sqs"
	if !wellFormed && !req.server.config.lenient() {
		return core.Queue{}, fail(faultInvalidParameter,
			"You must use this format to specify the %s: arn:<partition>:<service>:<region>:<account-id>:<resource-id>",
			parameter)
	}
	name, ok := req.server.config.parseARN(string(arn))
	if !ok || !req.usable(name) || req.isForeignRegion(arn.view()) {
		return core.Queue{}, noResource(parameter, req.server.endpoint.Mismatch(arn.view()))
	}
	q, err := req.client.Queue(uncancelable(), name)
	if err != nil {
		return q, mapNoQueue(err, parameter)
	}
	return q, req.enforcePolicy(&q, req.action)
}

func noResource(parameter, hint string) error {
	return fail(faultNotFound, "The resource that you specified for the %s parameter doesn't exist.%s", parameter, hint)
}

// mapNoQueue converts core.ErrNoQueue to a ResourceNotFoundException that names the given request parameter, such as
// SourceArn.
func mapNoQueue(err error, parameter string) error {
	if errors.Is(err, core.ErrNoQueue) {
		return noResource(parameter, "")
	}
	return err
}

func startMessageMoveTask(req *request) error {
	const action = "StartMessageMoveTask"
	p := &req.params.move
	if p.source == nil {
		return missing("SourceArn")
	}
	if p.rate.isSet() && (p.rate.n < 1 || p.rate.n > core.MaxMoveRate) {
		return invalidParameter("MaxNumberOfMessagesPerSecond", "You must enter a number that's between 1 and 500.")
	}
	source, err := req.moveQueue(p.source, "SourceArn")
	if err != nil {
		return err
	}
	if err := req.enforcePolicy(&source, "ReceiveMessage"); err != nil {
		return err
	}
	o := core.MoveOptions{Source: source.Name, Rate: int(p.rate.n)}
	// The source of a move task must be a dead-letter queue. Look for a queue that sends its dead letters there.
	//
	// Search with the broker's permissions instead of the user's, because the ACL may hide the queues that use this
	// dead-letter queue. The user learns only whether such a queue exists, not its name.
	sources, err := req.server.broker.Client(core.Principal{Broker: true}).Sources(uncancelable(), source.Name, "", 1)
	if err != nil {
		return err
	}
	if len(sources) == 0 && !req.server.config.lenient() {
		return fail(faultInvalidParameter, "Source queue must be configured as a Dead Letter Queue.")
	}
	if p.destination != nil {
		destination, err := req.moveQueue(p.destination, "DestinationArn")
		if err != nil {
			return err
		}
		if err := req.enforcePolicy(&destination, "SendMessage"); err != nil {
			return err
		}
		if err := req.checkMove(&source, &destination); err != nil {
			return err
		}
		o.Destination = destination.Name
	}
	t, err := req.client.StartMove(uncancelable(), o)
	if err != nil {
		return mapNoQueue(err, "SourceArn")
	}
	req.response.open(action)
	req.response.plainField("TaskHandle", req.moveHandle(&t))
	req.response.close(action, req.id())
	return nil
}

// checkMove validates a move's destination by AWS's rules.
func (req *request) checkMove(source, destination *core.Queue) error {
	switch {
	case source.Name == destination.Name:
		return fail(faultInvalidParameter, "Source queue arn and destination queue arn cannot be the same.")
	case (source.Config.Kind == settings.KindFIFO) != (destination.Config.Kind == settings.KindFIFO) &&
		!req.server.config.lenient():
		return fail(faultInvalidParameter, "The source queue and destination queue must be of the same queue type.")
	}
	return nil
}

// moveHandle returns the TaskHandle of a move task: a base64-encoded JSON object, as on AWS.
func (req *request) moveHandle(t *core.MoveTask) string {
	b := append([]byte(nil), `{"taskId":"`+taskID(t.ID)+`","sourceArn":`...)
	b = awswire.AppendQuoted(b, bytesOf(req.arn(t.Source)))
	return base64.StdEncoding.EncodeToString(append(b, '}'))
}

// taskID formats a move task's number as a UUID, because clients expect task IDs in that format.
func taskID(id core.Seq) string {
	return fmt.Sprintf("%08x-0000-8000-8000-%012x", id>>48, id&(1<<48-1))
}

// parseTaskID converts a UUID made by taskID back to the task number. For any other valid UUID it returns 0, which
// matches no task.
func parseTaskID(s string) (id core.Seq, ok bool) {
	b, err := hex.DecodeString(strings.ReplaceAll(s, "-", ""))
	if err != nil || len(b) != 16 {
		return 0, false
	}
	id = core.Seq(binary.BigEndian.Uint32(b))<<48 | core.Seq(binary.BigEndian.Uint64(b[8:])&(1<<48-1))
	if taskID(id) != s {
		id = 0
	}
	return id, true
}

// maxMoveHandle is the maximum size of a TaskHandle in bytes, enough for the longest queue name.
const maxMoveHandle = 2048

// parseMoveHandle extracts the source ARN and task number from a TaskHandle.
func parseMoveHandle(handle text) (source text, id core.Seq, err error) {
	wrong := fail(faultInvalidParameter, "Value for parameter TaskHandle is invalid.")
	if len(handle) > maxMoveHandle {
		return nil, 0, wrong
	}
	b, err := base64.StdEncoding.DecodeString(handle.view())
	if err != nil {
		return nil, 0, wrong
	}
	var h struct {
		Task   string `json:"taskId"`
		Source string `json:"sourceArn"`
	}
	if err := json.Unmarshal(b, &h); err != nil || h.Source == "" {
		return nil, 0, wrong
	}
	id, ok := parseTaskID(h.Task)
	if !ok {
		return nil, 0, wrong
	}
	return text(h.Source), id, nil
}

func cancelMessageMoveTask(req *request) error {
	const action = "CancelMessageMoveTask"
	if req.params.move.handle == nil {
		return missing("TaskHandle")
	}
	arn, id, err := parseMoveHandle(req.params.move.handle)
	if err != nil {
		return err
	}
	if req.server.endpoint.Mismatch(arn.view()) != "" {
		return noResource("SourceArn", "") // the handle is not from this broker, so no setting would help
	}
	source, err := req.moveQueue(arn, "SourceArn")
	if err != nil {
		return err
	}
	moved, err := req.client.CancelMove(uncancelable(), source.Name, id)
	if err != nil {
		return mapNoQueue(err, "SourceArn")
	}
	req.response.open(action)
	req.response.intField("ApproximateNumberOfMessagesMoved", moved)
	req.response.close(action, req.id())
	return nil
}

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

// intField writes a number.
func (w *responseWriter) intField(name string, n int64) {
	if w.xml {
		w.tag(name)
		w.b = strconv.AppendInt(w.b, n, 10)
		w.endTag(name, "")
		return
	}
	w.key(name, "")
	w.b = strconv.AppendInt(w.b, n, 10)
}
