package openwire

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/plugins"
)

const (
	maxConnectionIDBytes = 512
	// generatedIDPrefix starts the client ID that an ActiveMQ client generates if the application sets none.
	generatedIDPrefix = "ID:"
	// minInactivity keeps a client from making the broker send keep-alives at a very high rate.
	minInactivity = 100 * time.Millisecond
	// initialInactivityDelay is the longest time for which a client may postpone its first keep-alive.
	initialInactivityDelay = 10 * time.Second
)

// negotiate exchanges WireFormatInfo commands and introduces the broker.
func (c *conn) negotiate() error {
	cmd, err := c.reader.Read()
	if err != nil {
		return err
	}
	theirs, ok := cmd.(*wire.WireFormatInfo)
	if !ok {
		return fmt.Errorf("%w: the first command must be WireFormatInfo", wire.ErrMalformed)
	}
	// Offer no frame limit. Clients would apply it to deliveries, and a message from another protocol can be larger.
	ours := wire.Offer(c.server.host.Protocols.IdleTimeout, 0)
	ours.ProviderName = "LeaseMQ"
	ours.ProviderVersion = c.server.host.Version
	format, err := wire.Negotiate(ours, theirs)
	c.Lock()
	defer c.Unlock()
	c.writeLocked(ours) // even after an error, so that the client can report the mismatch
	if err != nil {
		return err
	}
	c.version = format.Version
	c.reader.SetVersion(format.Version)
	c.namedHost = theirs.Host != ""
	c.writeBrokerInfoLocked(c.initialBrokerID())
	if format.MaxInactivity > 0 {
		delay := min(max(theirs.MaxInactivityInitialDelay, 0), initialInactivityDelay.Milliseconds())
		c.keepAlive.timeout = max(format.MaxInactivity, minInactivity)
		c.keepAlive.firstCheck = time.Now().Add(time.Duration(delay) * time.Millisecond)
		c.keepAlive.timer = push.AfterFunc(c.keepAlive.interval(), c.sendKeepAlive)
	}
	return nil
}

// initialBrokerID returns the broker ID for a client that has not logged in.
//
// A failover connection could move to another broker as it joins an XA branch, and the commit would then omit its work.
// With an ID of its own it joins none, so the transaction prepares, which is refused. A container compares the IDs before
// a pooled connection logs in. Until then, only the host shows that a connection is a plain one.
func (c *conn) initialBrokerID() string {
	if c.namedHost {
		return c.server.id
	}
	return c.server.id + "-" + core.NewMessageID().String()
}

// writeBrokerInfoLocked introduces the broker. A client joins the XA work of connections with equal IDs in one branch.
func (c *conn) writeBrokerInfoLocked(id string) {
	brokerURL := "tcp://" + c.Socket.LocalAddr().String()
	c.writeLocked(&wire.BrokerInfo{BrokerID: id, BrokerName: "LeaseMQ", BrokerURL: brokerURL})
}

// login handles ConnectionInfo.
func (c *conn) login(info *wire.ConnectionInfo) error {
	c.loggedIn = c.loggedIn && !c.loggedOut
	switch {
	case c.loggedIn && info.ConnectionID == c.id && info.UserName == c.loginName && info.ClientID == c.clientID:
		return nil // the failover transport can send a command twice
	case c.loggedIn:
		return throw(classIllegalState, "the connection has already logged in")
	case info.ConnectionID == "" || len(info.ConnectionID) > maxConnectionIDBytes:
		return throw(classJMS, "the connection ID must be 1 to %d bytes long", maxConnectionIDBytes)
	}
	principal, err := c.Login(info.UserName, info.Password, info.ClientID)
	switch {
	case errors.Is(err, plugins.ErrUnavailable) && info.FaultTolerant:
		return core.ErrDraining // close without a response, so that the client tries again
	case errors.Is(err, plugins.ErrUnavailable):
		return throw(classResourceAllocation, "the login could not be checked; try again later")
	case err != nil:
		return throw(classSecurity, "invalid user name or password")
	}
	principal.ClientID = "" // ACL rules that refer to a client ID apply only to MQTT clients
	client := c.server.broker.Client(principal)
	if info.FaultTolerant {
		// An unavailable shard closes the connection without an exception, and the client then repeats its sends. A later
		// send must not overtake them.
		client.Chain = &core.PublishChain{OnlyUnavailable: true}
	}
	c.Account.Add(-len(c.id) - len(c.clientID) - len(c.loginName))
	c.lastTarget = cachedTarget{}
	c.usesXA = false
	c.replay = replayDetector{possible: info.FailoverReconnect && !c.loggedOut}
	c.Lock()
	c.session = &session{c}
	c.loggedOut = false
	c.id = info.ConnectionID
	c.clientID = info.ClientID
	c.loginName = info.UserName
	c.faultTolerant = info.FaultTolerant
	if !info.FaultTolerant && !c.namedHost {
		c.writeBrokerInfoLocked(c.server.id) // see initialBrokerID
	}
	c.Unlock()
	c.Account.Add(len(c.id) + len(c.clientID) + len(c.loginName))
	c.destinations = c.server.NewConn(c.Conn, client, destination.ConnOptions{
		ResumeID: string(c.id), GeneratedID: strings.HasPrefix(c.clientID, generatedIDPrefix), End: c.session.Close,
	})
	if err := c.destinations.ClaimClientID(info.ClientID); err != nil {
		return err
	}
	if err := c.BeginSessionAs(client, c.session); err != nil {
		return err
	}
	c.reader.SetLimits(wire.Limits{FrameBytes: c.Client.MaxBodyBytes() + core.MaxAttributeBytes, SkipMessages: true})
	c.loggedIn = true
	c.Announce()
	if info.FaultTolerant && c.server.config.UpdateClusterClients {
		c.beginTopologyUpdates(info.FailoverReconnect)
	}
	return nil
}

// logout handles RemoveInfo for the connection, after its consumers have been closed. It frees the client ID and the
// temporary destinations. A connection pool can keep the socket and log in again, so the socket still counts toward the
// user's limits.
func (c *conn) logout() {
	c.awaitCommits() // Connection.close returns only after the asynchronous sends are durable
	c.releaseLeases()
	c.destinations.Release()
	c.Lock()
	defer c.Unlock()
	c.loggedOut = true
	c.topology = clientTopology{}
}

// session identifies one login of a connection, so that a late callback cannot end the next one.
type session struct{ *conn }

// Close closes the connection, unless the client has logged in again. After a logout, it also ignores the reasons that
// concern what the logout has released; see [destination.ConnOptions].
func (s *session) Close(reason error) {
	c := s.conn
	c.Lock()
	defer c.Unlock()
	released := c.loggedOut &&
		(push.ShardLost(reason) ||
			errmatch.Any(reason, destination.ErrReplaced, destination.ErrDeleted, destination.ErrSlowConsumer))
	if c.session == s && !released {
		c.closeLocked(reason)
	}
}

// resultAfterLogout refuses a command, unless the logout has already done its work.
func resultAfterLogout(cmd wire.Command) error {
	switch cmd := cmd.(type) {
	case *wire.FlushCommand, *wire.RemoveInfo:
		return nil
	case *wire.DestinationInfo:
		if cmd.Destination.IsTemporary() && cmd.Operation == wire.DestinationRemove {
			return nil
		}
	}
	return throw(classIllegalState, "the connection has logged out")
}

// keepAlive holds the state of a connection's inactivity checks. Its settings are constant after negotiation.
type keepAlive struct {
	timeout    time.Duration // 0 disables the checks
	firstCheck time.Time     // the client may stay silent until this time
	timer      *push.Timer
}

// interval returns the time between the broker's keep-alives.
func (k *keepAlive) interval() time.Duration { return k.timeout / 3 }

// readDeadline returns the time by which the client must send more data, or the zero time.
func (k *keepAlive) readDeadline(now time.Time) time.Time {
	switch {
	case k.timeout == 0:
		return time.Time{}
	case now.Before(k.firstCheck):
		return k.firstCheck.Add(k.timeout)
	}
	return now.Add(k.timeout)
}

func (c *conn) sendKeepAlive() {
	c.Lock()
	defer c.Unlock()
	if !c.StoppedLocked() {
		c.writeKeepAliveLocked()
		c.keepAlive.timer.Reset(c.keepAlive.interval())
	}
}

func (c *conn) answerKeepAlive(cmd *wire.KeepAliveInfo) {
	if cmd.ResponseRequired {
		c.Lock()
		defer c.Unlock()
		c.writeKeepAliveLocked()
	}
}

// writeKeepAliveLocked writes a keep-alive, unless other output is already on its way to the client.
func (c *conn) writeKeepAliveLocked() {
	if c.BufferedLocked() == 0 {
		b, _ := wire.Append(c.BufferLocked(), &wire.KeepAliveInfo{}, c.version) // never fails
		c.WriteStatelessLocked(b)
	}
}
