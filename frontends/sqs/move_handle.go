package sqs

import (
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"encoding/json/v2"
	"fmt"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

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
