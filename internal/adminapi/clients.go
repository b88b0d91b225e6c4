package adminapi

import (
	"time"

	"github.com/leasemq/broker/core/activity"
)

// ConnectionList is one page of the client connections of all shards.
type ConnectionList struct {
	Connections []Connection `json:"connections"`
	Total       int          `json:"total"`          // number of matching connections on all pages
	Next        string       `json:"next,omitempty"` // "after" parameter for the next page; absent on the last page
	// MissingShards lists the shards that did not respond. Their connections are neither listed nor counted.
	MissingShards []int `json:"missing_shards,omitempty"`
}

// Connection describes a client connection.
type Connection struct {
	ID            uint64    `json:"id"`
	Protocol      string    `json:"protocol"` // name of the frontend
	User          string    `json:"user,omitempty"`
	ClientID      string    `json:"client_id,omitempty"`
	Remote        string    `json:"remote"`
	Shard         *int      `json:"shard,omitempty"` // the shard whose primary serves the connection; nil with one shard
	Subscriptions int       `json:"subscriptions"`
	Unacked       int       `json:"unacked"`
	ConnectedAt   time.Time `json:"connected_at"`
	// Consumers describes the connection's subscriptions. When the connection is part of a [ConnectionList], at most 20
	// subscriptions are included.
	Consumers []Consumer `json:"consumers"`

	Version string            `json:"version,omitempty"` // of the protocol
	TLS     *ConnectionTLS    `json:"tls,omitempty"`     // nil if the client does not use TLS
	Traffic ConnectionTraffic `json:"traffic"`
}

// ConnectionTLS describes a client's TLS session.
type ConnectionTLS struct {
	Version string `json:"version"`
	Cipher  string `json:"cipher"`
	Subject string `json:"subject,omitempty"` // of the verified client certificate
}

// Consumer describes a subscription or a waiting receive request; see [plugins.Subscription].
type Consumer struct {
	Topic    string    `json:"topic,omitempty"`
	Queue    string    `json:"queue"`
	Prefetch int       `json:"prefetch,omitzero"`
	Unacked  int       `json:"unacked"`
	AtLimit  bool      `json:"at_limit,omitzero"`
	Stalled  bool      `json:"stalled,omitzero"`
	AckedAt  time.Time `json:"acked_at,omitzero"`
	Selector string    `json:"selector,omitempty"`
}

// ClosedConnections is the response to closing all connections that match a filter.
type ClosedConnections struct {
	Closed int `json:"closed"`
}

// SessionList is one page of sessions.
type SessionList struct {
	Sessions []Session `json:"sessions"`
	Next     string    `json:"next,omitempty"` // "after" parameter for the next page; empty on the last page
}

// Session describes a persistent session or a durable subscription.
type Session struct {
	// ID identifies the session. If the session has an internal queue, the queue has this name.
	ID            string    `json:"id"`
	Protocol      string    `json:"protocol"`
	User          string    `json:"user,omitempty"`
	ClientID      string    `json:"client_id,omitempty"`
	Connected     bool      `json:"connected"`
	ExpiresAt     time.Time `json:"expires_at,omitzero"`
	Subscriptions int       `json:"subscriptions"`
	Topics        []string  `json:"topics"`   // topic filters of the first 20 subscriptions
	Messages      int64     `json:"messages"` // includes the unacknowledged messages
	Unacked       int64     `json:"unacked"`
}

// Limits of connection traces.
// Limits of a connection trace.
const (
	DefaultTraceDuration = time.Minute
	MaxTraceDuration     = time.Hour
)

// TraceEvent is something that a traced client did, or that happened to it.
type TraceEvent activity.Event

// TraceLine is one line of a connection trace. A line without any field is a heartbeat; see [WatchHeartbeat].
type TraceLine struct {
	Event  *TraceEvent `json:"event,omitempty"`
	Missed int64       `json:"missed,omitzero"`  // number of events that were dropped here because the reader is too slow
	Shard  *int        `json:"shard,omitempty"`  // of Event or Missed; nil with one shard
	Notice string      `json:"notice,omitempty"` // a shard's events are being missed, or are complete again
	Done   bool        `json:"done,omitzero"`    // the duration has elapsed, or the selected connection has ended
	Error  *Error      `json:"error,omitempty"`  // why the trace has ended early
}

// ConnectionTraffic holds the counts of a connection since it was opened, from the broker's point of view; see
// [traffic.Kind]. The rates are per second, over the last 10 to 20 seconds.
type ConnectionTraffic struct {
	Received      int64   `json:"received"`
	Refused       int64   `json:"refused"`
	Delivered     int64   `json:"delivered"`
	Acknowledged  int64   `json:"acknowledged"`
	Rejected      int64   `json:"rejected"`
	Errors        int64   `json:"errors"`
	BytesIn       int64   `json:"bytes_in"`
	BytesOut      int64   `json:"bytes_out"`
	ReceivedRate  float64 `json:"received_rate"`
	DeliveredRate float64 `json:"delivered_rate"`
	BytesInRate   float64 `json:"bytes_in_rate"`
	BytesOutRate  float64 `json:"bytes_out_rate"`
}
