package admin

import (
	"context"
	"errors"
	"net/http"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/internal/sso"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/plugins"
)

var errNoRoute = errors.New("no such resource or method")

var errBusy = errors.New("too many requests in progress; try again")

// errBadRequest marks a malformed request.
var errBadRequest = errors.New("bad request")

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
		{errWouldReorder, http.StatusConflict, "would_reorder"},
		{errHistoryIncomplete, http.StatusConflict, "history_incomplete"},
		{errNoConnection, http.StatusNotFound, "no_connection"},
		{plugins.ErrNoSession, http.StatusNotFound, "no_session"},
		{plugins.ErrUnauthenticated, http.StatusUnauthorized, "unauthenticated"},
		{plugins.ErrUnavailable, http.StatusServiceUnavailable, "busy"},
		{sso.ErrUnavailable, http.StatusServiceUnavailable, "busy"},
		{errNoRoute, http.StatusNotFound, "no_route"},
		{core.ErrNoControls, http.StatusNotFound, "no_route"},
		{core.ErrNotInMemory, http.StatusConflict, "not_in_memory"},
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
