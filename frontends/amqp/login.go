package amqp

import (
	"cmp"
	"errors"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/plugins"
)

const (
	// soleConnection is the capability with which a client asks for exclusive use of its container ID.
	soleConnection = "sole-connection-for-container"
	// generatedIDPrefix starts the client ID that Qpid JMS generates if the application sets none.
	generatedIDPrefix = "ID:"
	// qpidJMSProduct is the product property in the open frame of Qpid JMS.
	qpidJMSProduct = "QpidJMS"
	// minKeepAlive keeps a client from making the broker send empty frames at a very high rate.
	minKeepAlive = 100 * time.Millisecond
)

// errSilent ends a connection without a close frame. Its client has already been told why, or should just reconnect.
var errSilent = errors.New("connection closed without a close frame")

// handshake exchanges the protocol headers, authenticates the client and opens the connection.
func (c *conn) handshake() error {
	header, err := c.reader.ReadHeader()
	if err != nil {
		return err
	}
	var principal core.Principal
	switch header {
	case wire.SASLHeader:
		if principal, err = c.authenticate(); err == nil {
			header, err = c.reader.ReadHeader()
		}
		if err != nil {
			return err
		}
		c.writeHeader(wire.Header)
		if header != wire.Header {
			return errSilent
		}
	case wire.Header: // a client that skips SASL is anonymous
		if principal, err = c.Login("", "", ""); err != nil {
			c.writeHeader(wire.SASLHeader)
			return errSilent
		}
		c.writeHeader(wire.Header)
	default:
		if strings.HasPrefix(header, "AMQP") {
			c.server.oldClients.Warn(c.Socket.RemoteAddr(),
				"hint", "use an AMQP 1.0 client, and the TLS port for TLS; AMQP 0-9-1 is not supported")
		}
		c.writeHeader(wire.SASLHeader)
		return errSilent
	}
	c.Lock()
	c.state = stateNegotiated
	c.Unlock()
	open, err := expect[*wire.Open](c.reader)
	if err != nil {
		return err
	}
	return c.open(open, principal)
}

// expect reads the next frame that is not empty, which must have a body of the type T.
func expect[T wire.Body](r *wire.Reader) (body T, err error) {
	var f wire.Frame
	for f.Body == nil && err == nil {
		f, err = r.Read()
	}
	body, ok := f.Body.(T)
	if err == nil && !ok {
		err = fail(wire.IllegalState, "a frame with the descriptor %#x came before the connection was open",
			f.Body.Type())
	} else if err == nil && f.Channel != 0 && body.Type() == wire.TypeOpen {
		err = fail(wire.FramingError, "the open frame must be on channel 0, not %d", f.Channel)
	}
	return body, err
}

func (c *conn) writeHeader(header string) {
	c.Lock()
	defer c.Unlock()
	c.WriteLocked(append(c.BufferLocked(), header...))
}

// authenticate runs the SASL exchange (part 5, section 5.3).
func (c *conn) authenticate() (core.Principal, error) {
	offered := []string{"PLAIN"}
	if frontends.Credentials(c.Socket, "", "").CertUser != "" {
		offered = append(offered, "EXTERNAL")
	}
	if c.AllowsAnonymous() {
		offered = append(offered, "ANONYMOUS")
	}
	c.writeHeader(wire.SASLHeader)
	c.write(0, &wire.SASLMechanisms{Mechanisms: offered})
	init, err := expect[*wire.SASLInit](c.reader)
	if err != nil {
		return core.Principal{}, err
	}
	valid := slices.Contains(offered, init.Mechanism)
	password := ""
	if valid && init.Mechanism == "PLAIN" {
		if len(init.Response) == 0 {
			c.write(0, &wire.SASLChallenge{Challenge: []byte{}})
			response, err := expect[*wire.SASLResponse](c.reader)
			if err != nil {
				return core.Principal{}, err
			}
			init.Response = response.Response
		}
		// RFC 4616: the identity to act as, the user name and the password.
		parts := strings.SplitN(string(init.Response), "\x00", 3)
		if valid = len(parts) == 3 && (parts[0] == "" || parts[0] == parts[1]); valid {
			c.sender = strings.Clone(parts[1])
			password = parts[2]
		}
	}
	principal := core.Principal{}
	err = plugins.ErrUnauthenticated
	if valid {
		principal, err = c.Login(c.sender, password, "")
	}
	switch {
	case c.Draining(): // send no outcome, so that the client reconnects
	case errors.Is(err, plugins.ErrUnavailable):
		c.write(0, &wire.SASLOutcome{Code: wire.SASLTemporary})
	case err != nil:
		c.write(0, &wire.SASLOutcome{Code: wire.SASLRefused})
	default:
		c.write(0, &wire.SASLOutcome{Code: wire.SASLOK})
		return principal, nil
	}
	return principal, errSilent
}

// open handles the client's open frame.
func (c *conn) open(theirs *wire.Open, principal core.Principal) error {
	c.Activity().Claim(principal.Name, theirs.ContainerID)
	frameLimit := int(min(theirs.MaxFrameSize.Or(math.MaxUint32), math.MaxInt32))
	if frameLimit < wire.MinFrameLimit {
		return fail(wire.InvalidField, "max-frame-size is %d; the minimum is %d", frameLimit, wire.MinFrameLimit)
	}
	client := c.server.broker.Client(principal)
	id := theirs.ContainerID
	client.RemoteLink = slices.Contains(theirs.Desired, convert.BridgeCapability)
	c.destinations = c.server.NewConn(c.Conn, client, destination.ConnOptions{
		ResumeID:    generatedIDPrefix + core.NewMessageID().String(),
		End:         c.Close,
		GeneratedID: strings.HasPrefix(id, generatedIDPrefix),
		SharedID:    !slices.Contains(theirs.Desired, soleConnection),
	})
	if err := c.destinations.ClaimClientID(id); errors.Is(err, destination.ErrClientID) ||
		errors.Is(err, destination.ErrClientIDInUse) {
		info := wire.Map(wire.Symbol("invalid-field"), wire.Symbol("container-id"))
		return &wire.Error{Condition: wire.InvalidField, Description: err.Error(), Info: info}
	} else if err != nil {
		return err
	}
	c.sender = cmp.Or(principal.Name, c.sender)
	c.Account.Add(connBytes + len(id) + len(c.sender))
	c.Lock()
	c.containerID = id
	c.frameLimit = frameLimit
	c.bridge = client.RemoteLink
	product, _ := theirs.Properties.Lookup("product").Bytes()
	c.qpidJMS = string(product) == qpidJMSProduct
	c.Unlock()
	if err := c.BeginSession(client); err != nil {
		return err
	}
	if slices.Contains(theirs.Desired, convert.CarryCapability) {
		c.RecognizeBridge()
	}
	c.Lock()
	c.writeOpenLocked(false)
	if theirs.IdleTimeout > 0 {
		interval := max(time.Duration(theirs.IdleTimeout)*time.Millisecond/2, minKeepAlive)
		c.keepAlive = push.AfterFunc(interval, func() { c.sendKeepAlive(interval) })
	}
	c.Unlock()
	c.opened = true
	c.Announce()
	return nil
}

// writeOpenLocked writes the broker's open frame. If failed is set, it tells the client that a close frame follows.
func (c *conn) writeOpenLocked(failed bool) {
	text := func(s string) wire.Value { return wire.AppendBytes(nil, wire.CodeString, s) }
	properties := []wire.Value{
		wire.Symbol("product"), text("LeaseMQ"),
		wire.Symbol("version"), text(c.server.host.Version),
	}
	// The policy is "weak": only the connections that ask for sole use of a container ID exclude each other.
	properties = append(properties,
		wire.Symbol("sole-connection-detection-policy"), wire.AppendNumber(nil, wire.CodeUint, 1))
	if c.Trust != message.Foreign {
		properties = append(properties, wire.Symbol(convert.CarryCapability), text(string(c.Trust)))
		properties = append(properties, wire.Symbol(convert.SiteProperty), text(c.Client.Site()))
	}
	if failed {
		properties = append(properties, wire.Symbol("amqp:connection-establishment-failed"), wire.AppendBool(nil, true))
	} else if servers := c.failoverServers(); servers != nil {
		properties = append(properties, wire.Symbol("failover-server-list"), servers)
	}
	c.state = stateOpen
	c.writeLocked(0, &wire.Open{
		ContainerID:  c.server.id,
		MaxFrameSize: wire.Some(wire.MaxFrameBytes),
		ChannelMax:   wire.Some(maxSessions - 1),
		// Announce half of the timeout, as section 2.4.5 recommends.
		IdleTimeout: uint32(c.server.host.Protocols.IdleTimeout.Milliseconds() / 2),
		Offered:     []string{"ANONYMOUS-RELAY", "DELAYED_DELIVERY", soleConnection},
		Properties:  wire.Map(properties...),
	})
}

// sendKeepAlive writes an empty frame, unless other output is already on its way to the client.
func (c *conn) sendKeepAlive(interval time.Duration) {
	c.Lock()
	defer c.Unlock()
	if c.StoppedLocked() {
		return
	}
	if c.BufferedLocked() == 0 {
		c.WriteStatelessLocked(append(c.BufferLocked(), wire.EmptyFrame...))
	}
	c.keepAlive.Reset(interval)
}

// Read supplies the frame reader with bytes from the socket. After login, each call restarts the idle timeout.
func (c *conn) Read(p []byte) (int, error) {
	if !c.opened {
		return c.Conn.Read(p)
	}
	var deadline time.Time
	if timeout := c.server.host.Protocols.IdleTimeout; timeout > 0 {
		deadline = time.Now().Add(timeout)
	}
	return c.ReadBy(p, deadline)
}

// connBytes estimates the memory of a connection beyond what package push charges.
const connBytes = 3 << 10
