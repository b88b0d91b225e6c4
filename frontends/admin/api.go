package admin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/internal/sso"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/internal/textfile"
	"github.com/leasemq/broker/plugins"
)

// API limits.
const (
	maxSettingsBytes = 1 << 20 // size limit of a request body, except for publishing
	// maxResponseBytes limits the total size of the message bodies in a response. A response always includes at least
	// one available message, even if that message alone exceeds the limit.
	maxResponseBytes = 16 << 20
	maxQueues        = 1000 // queues per response
	maxMessages      = 100  // messages per request or response
	maxLargeBodies   = 8    // how many requests larger than maxSettingsBytes may run at once

	// largeBodyWait is how long a large request waits for its turn if maxLargeBodies others are already running.
	largeBodyWait = 10 * time.Second
)

// Compile-time check that the largest message body fits in a publish request as base64.
const _ = uint(adminapi.MaxPublishBytes - maxSettingsBytes - (core.DefaultBodyBytes+2)/3*4)

var errNoRoute = errors.New("no such resource or method")

var errBusy = errors.New("too many requests in progress; try again")

// errBadRequest marks a malformed request.
var errBadRequest = errors.New("bad request")

// api wraps a handler that needs the engine. If this node has no engine, the request is relayed to the primary.
//
// The wrapper reads the request body before it acquires the engine, so that a slow upload cannot delay the engine's
// shutdown. The body may have up to maxBody bytes. If maxBody is 0, the request must have no body.
func (s *Server) api(maxBody int64, h handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if s.backend.Load() == nil {
			s.relay(w, r)
			return
		}
		charged := newChargedWriter(w, r)
		defer charged.close()
		callerOf(r).memory = charged
		if err := charged.reserve(r, maxBody); err != nil {
			s.refuseBody(w, r, err)
			return
		}
		var body []byte
		if maxBody > 0 {
			release, err := s.reserveBody(r)
			if err == nil {
				defer release()
				body, err = charged.readBody(r, maxBody)
			}
			if err != nil {
				s.refuseBody(w, r, err)
				return
			}
		} else if err := checkNoBody(r); err != nil {
			s.respond(w, r, 0, nil, err)
			return
		}
		var res reply
		err := s.call(r, func(a *backend) (err error) {
			res, err = h(a, r, body)
			return err
		})
		s.respond(charged, r, res.status, res.body, err)
	})
}

// publishBytes returns the size limit of a request that publishes or imports messages.
func (s *Server) publishBytes() int64 {
	return core.ScaleLimit(adminapi.MaxPublishBytes, s.options.MaxBodyBytes)
}

// reserveBody limits how many large request bodies are handled at once. If r's body is large or of unknown size,
// reserveBody waits for one of the maxLargeBodies slots. Call the returned function to free the slot.
func (s *Server) reserveBody(r *http.Request) (release func(), err error) {
	if r.ContentLength >= 0 && r.ContentLength <= maxSettingsBytes {
		return func() {}, nil
	}
	timeout := time.NewTimer(largeBodyWait)
	defer timeout.Stop()
	select {
	case s.large <- struct{}{}:
		return func() { <-s.large }, nil
	case <-timeout.C:
	case <-r.Context().Done():
	}
	return nil, errBusy
}

// call runs the handler with the current engine. The engine counts as in use until the handler returns.
func (s *Server) call(r *http.Request, h func(*backend) error) error {
	// The context is canceled if the user lost access while the request body was being uploaded. Do not run the handler
	// in that case.
	if err := r.Context().Err(); err != nil {
		return err
	}
	a := s.acquire()
	if a == nil {
		return fmt.Errorf("%w: its term has ended", core.ErrNotPrimary)
	}
	defer a.release()
	err := a.checkRequest(r)
	if err == nil {
		err = h(a)
	}
	if deposed := a.client.ConfirmPrimary(); deposed != nil {
		err = deposed
	}
	if isStop(err) && (s.clustered() || s.backend.Load() != a) {
		// The engine stopped during the request. Report this as ErrNotPrimary, which tells the client to retry. The
		// retry can then reach the next primary.
		err = fmt.Errorf("%w: its term has ended, and the request may or may not have been applied", core.ErrNotPrimary)
	}
	return err
}

// isStop reports whether err means that the engine has stopped.
func isStop(err error) bool {
	return errors.Is(err, core.ErrStopped) || errors.Is(err, core.ErrNotPrimary)
}

// clustered reports whether the node is a cluster member.
func (s *Server) clustered() bool { return s.options.Primary != nil || s.options.Cluster != nil }

func (s *Server) respond(w http.ResponseWriter, r *http.Request, status int, body any, err error) {
	if err == nil {
		writeJSON(w, status, body)
		return
	}
	if errors.Is(err, errRevoked) || errors.Is(context.Cause(r.Context()), errRevoked) {
		err = errRevoked
	}
	if errors.Is(err, plugins.ErrUnauthenticated) {
		challenge(w, r)
		err = s.offerLocalToken(w, r, err)
	}
	status, e := mapError(withQueueName(err, r.PathValue("queue")))
	s.logFailure(r, err)
	if status == http.StatusServiceUnavailable {
		w.Header().Set("Retry-After", "1")
	}
	writeError(w, status, e)
}

func writeJSON(w http.ResponseWriter, status int, body any) {
	if body == nil {
		w.WriteHeader(status)
		return
	}
	response := newJSONResponse(body)
	setContentHeaders(w, "application/json")
	w.WriteHeader(status)
	// A write error means that the client has disconnected.
	_ = response.write(w)
}

// jsonLine encodes a response, followed by a newline.
func jsonLine(body any, options ...json.Options) []byte {
	// Do not fail on invalid UTF-8. A response can contain names chosen by STOMP 1.0 clients, which may send arbitrary
	// bytes.
	b, err := json.Marshal(body, json.JoinOptions(options...), json.Deterministic(true),
		json.FormatNilSliceAsNull(false), jsontext.AllowInvalidUTF8(true), jsontext.AllowDuplicateNames(true))
	if err != nil {
		panic(fmt.Sprintf("admin: cannot encode response of type %T: %v", body, err))
	}
	return append(b, '\n')
}

func writeError(w http.ResponseWriter, status int, e adminapi.Error) {
	e.Message = printable.Escape(e.Message, "\n") // a configuration error can have several lines
	writeJSON(w, status, adminapi.ErrorResponse{Error: e})
}

// readBody reads a request body, up to the given size limit.
//
// It requires a JSON content type, as a defense against cross-site requests. A browser sends such a type to another
// site only if the site allows it in a CORS preflight.
func readBody(r *http.Request, limit int64) ([]byte, error) {
	mediaType, _, err := mime.ParseMediaType(r.Header.Get("Content-Type"))
	isJSON := mediaType == "application/json" || mediaType == adminapi.LinesContentType
	if err != nil || !isJSON {
		return nil, fmt.Errorf("%w: Content-Type must be application/json", errBadRequest)
	}
	b := bytes.NewBuffer(make([]byte, 0, min(r.ContentLength, limit)+bytes.MinRead))
	text := io.NopCloser(textfile.NewReader(r.Body)) // the body may be a file, as in curl --data-binary @FILE
	_, err = b.ReadFrom(http.MaxBytesReader(nil, text, limit))
	if tooLarge := (*http.MaxBytesError)(nil); errors.As(err, &tooLarge) {
		return nil, fmt.Errorf("%w: the request body exceeds %d bytes", core.ErrTooLarge, limit)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errBadRequest, err)
	}
	return b.Bytes(), nil
}

// decode unmarshals b into v. Fields that are absent from b keep their values.
func decode(b []byte, v any) error {
	if err := json.Unmarshal(b, v, json.RejectUnknownMembers(true), json.WithUnmarshalers(requestChecks)); err != nil {
		return badJSON(err)
	}
	return nil
}

// rejectNullMessage keeps a null in a list of messages from being sent as an empty message.
func rejectNullMessage(d *jsontext.Decoder, _ *adminapi.NewMessage) error {
	if d.PeekKind() == 'n' {
		return errors.New("unexpected JSON null")
	}
	return errors.ErrUnsupported // continue with the default decoding
}

// badJSON converts a JSON decoding error into an error for the client. The text says where in the request the problem
// is, and does not mention Go types.
func badJSON(err error) error {
	semantic := (*json.SemanticError)(nil)
	if !errors.As(err, &semantic) {
		return fmt.Errorf("%w: invalid JSON: %s", errBadRequest, strings.TrimPrefix(err.Error(), "jsontext: "))
	}
	where := ""
	if p := string(semantic.JSONPointer); p != "" {
		where = " at " + p
	}
	if semantic.Err == nil {
		kind := strings.NewReplacer("{", "object", "[", "array").Replace(semantic.JSONKind.String())
		return fmt.Errorf("%w: unexpected JSON %s%s", errBadRequest, kind, where)
	}
	return fmt.Errorf("%w: %w%s", errBadRequest, semantic.Err, where)
}

// queryInt parses an integer query parameter, which must be between 1 and the given limit. It returns the fallback if
// the parameter is absent.
func queryInt(r *http.Request, name string, fallback, limit int) (int, error) {
	text := r.URL.Query().Get(name)
	if text == "" {
		return fallback, nil
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 || n > limit {
		return 0, fmt.Errorf("%w: %s must be a number from 1 to %d", errBadRequest, name, limit)
	}
	return n, nil
}

// errorMapping gives the HTTP status and API code of an error.
type errorMapping struct {
	err    error
	status int
	code   string
}

// errorTable maps every core error to an HTTP status and API code. If several entries match, the first one is used.
func errorTable() []errorMapping {
	return []errorMapping{
		{core.ErrRejected, http.StatusUnprocessableEntity, "rejected"},
		{core.ErrNoQueue, http.StatusNotFound, "no_queue"},
		{core.ErrNotEmpty, http.StatusConflict, "queue_not_empty"},
		{core.ErrQueueExists, http.StatusConflict, "queue_exists"},
		{core.ErrNoMessage, http.StatusNotFound, "no_message"},
		{core.ErrBadReceipt, http.StatusBadRequest, "bad_receipt"},
		{core.ErrForeignReceipt, http.StatusBadRequest, "bad_receipt"},
		{core.ErrReceiptExpired, http.StatusConflict, "receipt_expired"},
		{core.ErrNotInFlight, http.StatusConflict, "not_in_flight"},
		{core.ErrNotHeld, http.StatusConflict, "not_in_flight"},
		{core.ErrOverLimit, http.StatusTooManyRequests, "too_many_in_flight"},
		{core.ErrNotGranted, http.StatusTooManyRequests, "too_many_in_flight"},
		{core.ErrQueueFull, http.StatusInsufficientStorage, "queue_full"},
		{core.ErrMissingGroup, http.StatusBadRequest, "missing_group"},
		{core.ErrMissingDedupID, http.StatusBadRequest, "missing_dedup_id"},
		{core.ErrDiskFull, http.StatusServiceUnavailable, "disk_full"},
		// After a node loses the primary role, its engine returns an error that matches both ErrNotPrimary and
		// ErrStopped. The first matching entry wins, so ErrNotPrimary must be listed first for the client to see
		// not_primary.
		{core.ErrNotPrimary, http.StatusServiceUnavailable, "not_primary"},
		{core.ErrStopped, http.StatusServiceUnavailable, "stopped"},
		{errBusy, http.StatusServiceUnavailable, "busy"},
		{core.ErrDraining, http.StatusServiceUnavailable, "draining"},
		{core.ErrShardUnavailable, http.StatusServiceUnavailable, "shard_unavailable"},
		{core.ErrOutcomeUnknown, http.StatusInternalServerError, "outcome_unknown"},
		{core.ErrCrossShard, http.StatusBadRequest, "cross_shard"},
		{core.ErrCorrupt, http.StatusInternalServerError, "corrupt"},
		{core.ErrTooLarge, http.StatusRequestEntityTooLarge, "too_large"},
		{core.ErrInvalidName, http.StatusBadRequest, "invalid_name"},
		{core.ErrDeadLetterQueue, http.StatusBadRequest, "invalid_dead_letter_queue"},
		{core.ErrMoveActive, http.StatusConflict, "task_active"},
		{core.ErrQuota, http.StatusTooManyRequests, "quota_exceeded"},
		{core.ErrTooManyMoves, http.StatusTooManyRequests, "too_many_tasks"},
		{core.ErrNoMove, http.StatusNotFound, "no_task"},
		{core.ErrMoveTarget, http.StatusNotFound, "no_move_target"},
		{core.ErrInvalidTopic, http.StatusBadRequest, "invalid_topic"},
		{core.ErrForward, http.StatusBadRequest, "no_route"},
		{core.ErrForbidden, http.StatusForbidden, "forbidden"},
		{core.ErrNoBinding, http.StatusNotFound, "no_binding"},
		{core.ErrNoSchedule, http.StatusNotFound, "no_schedule"},
		{core.ErrNoService, http.StatusNotFound, "no_route"},
		{core.ErrTooManyBindings, http.StatusTooManyRequests, "too_many_bindings"},
		{core.ErrInvalidConfig, http.StatusBadRequest, "invalid_settings"},
		{core.ErrInvalidArgument, http.StatusBadRequest, "invalid_argument"},
		{definitions.ErrInvalid, http.StatusBadRequest, "invalid_definition"},
		{definitions.ErrNotFound, http.StatusNotFound, "no_definition"},
		{definitions.ErrExists, http.StatusConflict, "definition_exists"},
		{definitions.ErrChanged, http.StatusConflict, "definition_changed"},
		{definitions.ErrFromFile, http.StatusConflict, "from_file"},
		{definitions.ErrUnavailable, http.StatusServiceUnavailable, "not_primary"},
		{errWouldDiscard, http.StatusConflict, "would_discard"},
		{errNoConnection, http.StatusNotFound, "no_connection"},
		{plugins.ErrNoSession, http.StatusNotFound, "no_session"},
		{plugins.ErrUnauthenticated, http.StatusUnauthorized, "unauthenticated"},
		{plugins.ErrUnavailable, http.StatusServiceUnavailable, "busy"},
		{sso.ErrUnavailable, http.StatusServiceUnavailable, "busy"},
		{errNoRoute, http.StatusNotFound, "no_route"},
		{errNoCluster, http.StatusNotFound, "no_cluster"},
		{ErrBackupExists, http.StatusConflict, "backup_exists"},
		{ErrNoBackup, http.StatusNotFound, "no_backup"},
		{errNoStore, http.StatusConflict, "no_store"},
		{ErrClusterState, http.StatusConflict, "cluster_state"},
		{core.ErrUpgradePending, http.StatusConflict, "upgrade_pending"},
		{core.ErrClocksDisagree, http.StatusConflict, "cluster_state"},
		{errBadRequest, http.StatusBadRequest, "bad_request"},
		// The client has disconnected and will not see this response.
		{context.Canceled, http.StatusServiceUnavailable, "canceled"},
		{context.DeadlineExceeded, http.StatusServiceUnavailable, "timed_out"},
	}
}

// mapError returns the status and body for err. Unknown errors are reported as internal, without their text.
func mapError(err error) (int, adminapi.Error) {
	for _, e := range errorTable() {
		if errors.Is(err, e.err) {
			return e.status, adminapi.Error{Code: e.code, Message: err.Error()}
		}
	}
	return http.StatusInternalServerError, adminapi.Error{
		Code:    "internal",
		Message: "internal error; see the broker's log",
	}
}

// logFailure logs err if it is the broker's fault. Call it for every error that mapError converts for a client.
func (s *Server) logFailure(r *http.Request, err error) {
	if status, _ := mapError(err); err != nil && status == http.StatusInternalServerError {
		s.failures.LogError(s.log, "admin request failed", "method", r.Method, "path", r.URL.Path, "error", err)
	}
}

// setContentHeaders sets the type of a response, and forbids browsers to cache it or to guess another type.
func setContentHeaders(w http.ResponseWriter, contentType string) {
	w.Header().Set("Content-Type", contentType)
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
}
