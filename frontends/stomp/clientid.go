package stomp

import (
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/frontends"
)

// A client may reconnect before its previous connection has released the client-id. These values control how long the
// new connection waits for the ID.
const (
	claimTimeout      = 5 * time.Second // longest wait if the previous connection is already closing
	claimGrace        = time.Second     // longest wait if the previous connection still appears to be open
	claimPollInterval = 50 * time.Millisecond
)

// claimClientID takes exclusive use of a client-id. If the ID is still held by a connection whose client has gone away,
// claimClientID first closes that connection.
func (c *conn) claimClientID(client *core.Client, id string) error {
	if id == "" {
		return nil
	}
	if len(id) > maxIDBytes {
		return invalidHeader("client-id", id, "at most 1024 bytes long")
	}
	s := c.server
	c.claimKey = escapeName(id) + "/"
	// Only one connection can hold a client-id, so a user could lock out another user by taking the same ID first. To
	// prevent this, add the user name to c.claimKey, which gives each user a separate set of IDs.
	//
	// There is one exception. The ACL can allow a user to resume other users' durable subscriptions for this client-id.
	// All users with that permission reach the same subscriptions, so only one of them may hold the ID at a time. For
	// these users, c.claimKey does not include the user name.
	if client.CheckQueue(access.Read|access.Manage, durablePrefix+c.claimKey) != nil {
		c.claimKey += "/" + c.user
	}
	began := time.Now()
	timeout := time.NewTimer(claimTimeout)
	defer timeout.Stop()
	poll := time.NewTicker(claimPollInterval)
	defer poll.Stop()
	for {
		s.mu.Lock()
		old := s.clientIDs[c.claimKey]
		if old == nil {
			s.clientIDs[c.claimKey] = c
			s.mu.Unlock()
			c.clientID = id
			return nil
		}
		s.mu.Unlock()
		switch {
		case old.stopped():
		case !frontends.PeerAlive(old.Socket):
			old.end(nil)
		case time.Since(began) >= claimGrace:
			return fail("Client-id in use", "Another connection has the client-id '%.200s'.", id)
		}
		select {
		case <-old.released:
		case <-poll.C:
		case <-timeout.C:
			return fail("Client-id in use", "Another connection has the client-id '%.200s'.", id)
		case <-c.Context().Done():
			return shuttingDown()
		}
	}
}

// stopped reports whether the connection has been stopped.
func (c *conn) stopped() bool {
	c.Lock()
	defer c.Unlock()
	return c.StoppedLocked()
}

// releaseClientID frees the connection's client-id.
func (s *server) releaseClientID(c *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.clientID != "" && s.clientIDs[c.claimKey] == c {
		delete(s.clientIDs, c.claimKey)
	}
}
