package adminapi

import (
	"time"

	"github.com/leasemq/broker/core/activity"
)

var ListConnections = Operation[None, ConnectionList]{
	Method: "GET", Path: "/api/v1/connections",
	Role: RoleMonitor, Action: "connection.list",
	ID: "listConnections", Tag: "clients",
	Summary: "List client connections",
	Parameters: []Parameter{
		pageLimit, pageAfter, listSearch, connectionOrder, listReverse, listCount, byProtocol, byUser, byClientID,
		byRemote, byQueue,
	},
	Result: "A page of connections.",
}

var CloseConnections = Operation[None, ClosedConnections]{
	Method: "DELETE", Path: "/api/v1/connections",
	Role: RoleOperator, Action: "connection.close",
	ID: "closeConnections", Tag: "clients",
	Summary:     "Disconnect all matching clients",
	Description: "At least one filter is required, and no filter may be empty.",
	Parameters:  []Parameter{byProtocol, byUser, byClientID, byRemote, byQueue},
	Result:      "The number of closed connections.",
}

var TraceConnections = Operation[None, TraceLine]{
	Method: "GET", Path: "/api/v1/connections/trace",
	Role: RoleOperator, Action: "connection.trace",
	ID: "traceConnections", Tag: "clients",
	Summary: "Follow what one client, user or connection does, or the messages of a queue",
	Description: "Pass either queue, or at least one of user, client_id and connection. The trace covers all shards, " +
		"and contains no credentials, receipt handles, headers or bodies. A reader that is too slow misses events " +
		"and is told how many.",
	Parameters: []Parameter{
		byUser,
		byClientID,
		{
			Name:        "connection",
			Description: "ID of an open connection.",
			Type:        "integer",
			Schema:      "format: int64, minimum: 1",
		},
		{Name: "queue", Description: "Name of an existing queue."},
		{Name: "duration", Description: "How long to trace, at most 1h.", Schema: "default: 1m"},
	},
	Result: "One JSON object per line.",
	Stream: true,
	Errors: []int{404, 429},
}

var GetConnection = Operation[None, Connection]{
	Method: "GET", Path: "/api/v1/connections/{connection}",
	Role: RoleMonitor, Action: "connection.get",
	ID: "getConnection", Tag: "clients",
	Summary:    "Get a connection with all its subscriptions",
	Parameters: []Parameter{connectionID},
	Result:     "The connection.",
	Errors:     []int{404},
}

var CloseConnection = Operation[None, None]{
	Method: "DELETE", Path: "/api/v1/connections/{connection}",
	Role: RoleOperator, Action: "connection.close",
	ID: "closeConnection", Tag: "clients",
	Summary:    "Disconnect a client",
	Parameters: []Parameter{connectionID},
	Result:     "The connection was closed.",
	Errors:     []int{404},
}

var ListConsumers = Operation[None, ConnectionList]{
	Method: "GET", Path: "/api/v1/queues/{queue}/consumers",
	Role: RoleMonitor, Action: "connection.list",
	ID: "listConsumers", Tag: "clients",
	Summary:     "List the connections that consume a queue",
	Description: "The counts in each connection cover only this queue.",
	Parameters: []Parameter{
		queueName, pageLimit, pageAfter, listSearch, connectionOrder, listReverse, listCount, byProtocol, byUser,
		byClientID, byRemote,
	},
	Result: "A page of connections.",
	Errors: []int{404},
}

var ListSessions = Operation[None, SessionList]{
	Method: "GET", Path: "/api/v1/sessions",
	Role: RoleMonitor, Action: "session.list",
	ID: "listSessions", Tag: "clients",
	Summary: "List persistent sessions and durable subscriptions",
	Parameters: []Parameter{
		pageLimit,
		pageAfter,
		listSearch,
		{
			Name:        "sort",
			Description: "The order. With a count, the highest value comes first.",
			Schema:      "enum: [id, messages, unacked], default: id",
		},
		listReverse,
		listCount,
		byProtocol,
		byUser,
		byClientID,
		{Name: "state", Description: "Match only sessions in this state.", Schema: "enum: [connected, offline]"},
	},
	Result: "A page of sessions.",
}

var DeleteSession = Operation[None, None]{
	Method: "DELETE", Path: "/api/v1/sessions/{session...}",
	Role: RoleOperator, Action: "session.delete",
	ID: "deleteSession", Tag: "clients",
	Summary: "Delete a session with its messages",
	Parameters: []Parameter{
		{Name: "session", Description: "ID of the session.", Example: "mqtt/sensor-1"},
	},
	Result: "The session was deleted.",
	Errors: []int{404},
}

// ConnectionList is a page of connections.
type ConnectionList struct {
	Connections []Connection `json:"connections"`
	Total       int          `json:"total"` // number of matching connections on all pages
	// The after parameter for the next page. Absent on the last page.
	Next  string     `json:"next,omitempty"`
	Count *ListCount `json:"count,omitzero"`
	// Shards that did not respond. Their connections are neither listed nor counted.
	MissingShards []int `json:"missing_shards,omitempty"`
}

// Connection is a client connection.
type Connection struct {
	ID uint64 `json:"id"`
	// Name of the frontend.
	Protocol string `json:"protocol" schema:"example: stomp"`
	User     string `json:"user,omitempty"`
	ClientID string `json:"client_id,omitempty"`
	Remote   string `json:"remote"` // address and port of the client
	// The shard whose primary serves the connection. Absent with one shard.
	Shard         *int      `json:"shard,omitempty"`
	Subscriptions int       `json:"subscriptions"` // number of subscriptions
	Unacked       int       `json:"unacked"`       // number of unacknowledged messages
	ConnectedAt   time.Time `json:"connected_at"`
	// Deliveries do not belong to the connection, as in SQS, so unacked and acked_at are unknown.
	Polls bool `json:"polls,omitzero"`
	// The subscriptions. In a list of connections, at most 20 are included.
	Consumers []Consumer `json:"consumers"`

	// Version of the protocol. For SQS, JSON or Query.
	Version string            `json:"version,omitempty" schema:"example: '1.2'"`
	TLS     *ConnectionTLS    `json:"tls,omitempty"` // nil if the client does not use TLS
	Traffic ConnectionTraffic `json:"traffic"`
}

// ConnectionTLS is the TLS session of a client. Absent without TLS.
type ConnectionTLS struct {
	Version string `json:"version" schema:"example: TLS 1.3"`
	Cipher  string `json:"cipher"`
	Subject string `json:"subject,omitempty"` // subject of the verified client certificate
}

// Consumer is a subscription, or the latest receive request of the last minute.
type Consumer struct {
	Topic    string `json:"topic,omitempty"` // topic filter
	Queue    string `json:"queue"`
	Prefetch int    `json:"prefetch,omitzero"` // maximum number of unacknowledged messages
	Unacked  int    `json:"unacked"`           // number of unacknowledged messages
	// The consumer gets no more messages until it acknowledges some or asks for more.
	AtLimit bool `json:"at_limit,omitzero"`
	// The consumer is not reading the messages that have already been sent.
	Stalled  bool      `json:"stalled,omitzero"`
	AckedAt  time.Time `json:"acked_at,omitzero"` // when the consumer last sent an acknowledgement
	Selector string    `json:"selector,omitempty"`
	// Why a request to a trigger's worker has last failed, and when.
	LastError string `json:"last_error,omitempty"`
}

// ClosedConnections is the result of closing connections.
type ClosedConnections struct {
	Closed int `json:"closed"` // number of closed connections
}

// SessionList is a page of sessions.
type SessionList struct {
	Sessions []Session `json:"sessions"`
	// The after parameter for the next page. Absent on the last page.
	Next  string     `json:"next,omitempty"`
	Count *ListCount `json:"count,omitzero"`
}

// Session is a persistent session or a durable subscription.
type Session struct {
	// If the session has an internal queue, the queue has this name.
	ID            string    `json:"id"`
	Protocol      string    `json:"protocol" schema:"example: mqtt"`
	User          string    `json:"user,omitempty"`
	ClientID      string    `json:"client_id,omitempty"`
	Connected     bool      `json:"connected"`
	ExpiresAt     time.Time `json:"expires_at,omitzero"`
	Subscriptions int       `json:"subscriptions"` // number of subscriptions
	// Topic filters of the first subscriptions.
	Topics []string `json:"topics" schema:"maxItems: 20"`
	// The MQTT filters among topics that have QoS 0. They collect no messages while the session is offline.
	QoS0Topics []string `json:"qos_0_topics,omitempty" schema:"maxItems: 20"`
	Messages   int64    `json:"messages"` // stored messages, including unacknowledged ones
	Unacked    int64    `json:"unacked"`  // number of unacknowledged messages
}

// Limits of a trace.
const (
	DefaultTraceDuration = time.Minute
	MaxTraceDuration     = time.Hour
)

// TraceEvent is something that a traced client did, or that happened to it or to a message of a traced queue.
type TraceEvent activity.Event

// TraceLine is one line of a trace. An empty object is a heartbeat, which is sent every 5 seconds.
type TraceLine struct {
	Event  *TraceEvent `json:"event,omitempty"`
	Missed int64       `json:"missed,omitzero"` // events that were dropped here because the reader is too slow
	// The shard that serves the client or holds the message. Absent with one shard.
	Shard  *int   `json:"shard,omitempty"`
	Notice string `json:"notice,omitempty"` // says what the trace cannot see, such as an unavailable shard
	Done   bool   `json:"done,omitzero"`    // the duration has elapsed or the selected connection has ended
	Error  *Error `json:"error,omitempty"`  // why the trace has ended early
}

// ConnectionTraffic holds counts for the whole connection since it was opened. Rates are per second, over the last 10
// to 20 seconds.
type ConnectionTraffic struct {
	Received      int64   `json:"received"`     // messages that the client sent, including refused ones
	Refused       int64   `json:"refused"`      // received messages that the broker did not accept
	Delivered     int64   `json:"delivered"`    // messages sent to the client
	Acknowledged  int64   `json:"acknowledged"` // deliveries that were acknowledged or needed no acknowledgement
	Rejected      int64   `json:"rejected"`     // deliveries that the client returned or gave up on
	Errors        int64   `json:"errors"`       // errors reported to the client
	BytesIn       int64   `json:"bytes_in"`     // bytes read from the client
	BytesOut      int64   `json:"bytes_out"`    // bytes written to the client
	ReceivedRate  float64 `json:"received_rate"`
	DeliveredRate float64 `json:"delivered_rate"`
	BytesInRate   float64 `json:"bytes_in_rate"`
	BytesOutRate  float64 `json:"bytes_out_rate"`
}
