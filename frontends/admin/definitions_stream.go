package admin

import (
	"context"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"net/http"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// exportPartBytes is the size of the schedules that an export holds in memory at a time.
const exportPartBytes = 1 << 20

// exportSchedules returns about exportPartBytes of the named schedules, from the given name on. It also returns the name of
// the one that follows, if any. The schedules of clients are like delayed messages, and are not definitions.
func (a *backend) exportSchedules(ctx context.Context, from string) (part []adminapi.ScheduleDefinition, next string, _ error) {
	size := 0
	err := a.client.VisitSchedules(ctx, from, func(s core.NamedSchedule) bool {
		switch {
		case s.ByClient:
		case size >= exportPartBytes:
			next = s.Name
		default:
			part = append(part, scheduleDefinition(s))
			size += s.SizeBytes()
		}
		return next == ""
	})
	return part, next, err
}

// exportStream is the response to an export whose file has only the first of its schedules. It reads the others while it is
// sent, and does not keep the engine in use while it waits for the client.
type exportStream struct {
	server  *Server
	request *http.Request
	file    adminapi.DefinitionsFile
	next    string // see exportSchedules
}

func (x exportStream) send(w http.ResponseWriter) {
	setContentHeaders(w, "application/json")
	w.WriteHeader(http.StatusOK)
	err := json.MarshalWrite(chargedStream{callerOf(x.request).memory}, x.file, responseOptions,
		json.WithMarshalers(json.MarshalToFunc(x.encodeSchedules)))
	if err != nil {
		panic(http.ErrAbortHandler) // drop the connection, so that a partial response does not look complete
	}
}

func (x exportStream) encodeSchedules(e *jsontext.Encoder, part []adminapi.ScheduleDefinition) error {
	if err := e.WriteToken(jsontext.BeginArray); err != nil {
		return err
	}
	for next := x.next; ; {
		for i := range part {
			if err := json.MarshalEncode(e, &part[i]); err != nil {
				return err
			}
		}
		if next == "" {
			return e.WriteToken(jsontext.EndArray)
		}
		err := x.server.call(x.request, func(a *backend) (err error) {
			part, next, err = a.exportSchedules(x.request.Context(), next)
			return err
		})
		if err != nil {
			return err
		}
	}
}
