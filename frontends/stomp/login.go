package stomp

import (
	"cmp"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	dest "github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/frontends/stomp/frame"
	"github.com/leasemq/broker/plugins"
)

// versions lists the supported protocol versions.
const versions = "1.0,1.1,1.2"

// login handles the first frame, which must be CONNECT or STOMP.
func (c *conn) login(f *frame.Frame) error {
	if f.Command != frame.Connect && f.Command != frame.Stomp {
		return fail("Not connected", "The first frame must be CONNECT or STOMP.")
	}
	if hasBody(f) {
		return fail("Malformed frame", "%s must not have a body.", f.Command)
	}
	version, ok := negotiate(f)
	if !ok {
		return &fault{message: "Version mismatch", detail: "Supported versions are " + versions, version: true}
	}
	get := func(name string) string { return connectHeader(f, version, name) }

	principal, err := c.Login(get("login"), get("passcode"), get("client-id"))
	if errors.Is(err, plugins.ErrUnavailable) {
		return fail("Server busy", "The login could not be checked. Try again later.")
	} else if err != nil {
		return fail("Access refused", "Invalid login or passcode.")
	}
	// Clear the client ID, because ACL rules that refer to a client ID do not apply to STOMP clients.
	principal.ClientID = ""
	c.user = principal.Name
	c.sender = cmp.Or(principal.Name, get("login"))

	sends, wants, err := parseHeartBeat(get("heart-beat"))
	if err != nil {
		return err
	}
	minimum := c.server.config.MinHeartBeat
	ours := negotiateInterval(wants, minimum)
	theirs := negotiateInterval(sends, minimum)

	client := c.server.broker.Client(principal)
	client.Chain = new(core.PublishChain)
	c.dest = c.server.NewConn(c.Conn, client, dest.ConnOptions{End: c.endFor})
	c.session = c.dest.Session()
	if err := c.claimClientID(get("client-id")); err != nil {
		return err
	}
	c.reader.SetVersion(version)
	c.reader.SetLimits(frameLimits(client.MaxBodyBytes()))
	if theirs > 0 {
		c.readTimeout = 2*theirs + time.Second
	}
	c.Lock()
	c.version = version
	c.Unlock()
	if err := c.BeginSession(client); err != nil {
		return coreFault(err, "")
	}
	c.Announce()

	c.Lock()
	defer c.Unlock()
	c.loggedIn = true
	// Send heart-beats more often than negotiated, so that they arrive in time despite network delays.
	c.heartBeat.interval = ours * 6 / 10
	b := frame.AppendCommand(c.BufferLocked(), frame.Connected)
	b = append(b, "version:"+version.String()+"\nheart-beat:"...)
	b = strconv.AppendInt(b, ours.Milliseconds(), 10)
	b = append(b, ',')
	b = strconv.AppendInt(b, theirs.Milliseconds(), 10)
	b = append(b, "\nserver:LeaseMQ\nsession:"+c.session+"\n"...)
	if id := get("request-id"); id != "" && !strings.ContainsAny(id, ":\\") {
		b = append(b, "response-id:"+id+"\n"...)
	}
	c.WriteLocked(frame.AppendEnd(b))
	return nil
}

// connectHeader returns the value of a CONNECT frame's header. A STOMP 1.0 client may pad its headers with spaces.
func connectHeader(f *frame.Frame, version frame.Version, name string) string {
	if version != frame.V10 {
		return f.Get(name)
	}
	for _, h := range f.Headers {
		if strings.TrimSpace(h.Name) == name {
			return strings.TrimSpace(h.Value)
		}
	}
	return ""
}

// claimClientID takes exclusive use of a client-id.
func (c *conn) claimClientID(id string) error {
	switch err := c.dest.ClaimClientID(id); {
	case errors.Is(err, dest.ErrClientID):
		return invalidHeader("client-id", id, "at most 1024 bytes long")
	case errors.Is(err, dest.ErrClientIDInUse):
		return fail("Client-id in use", "Another connection has the client-id '%.200s'.", id)
	case err != nil:
		return coreFault(err, "")
	}
	c.clientID = id
	return nil
}

// negotiate returns the highest version supported by both sides.
func negotiate(f *frame.Frame) (frame.Version, bool) {
	accepted, ok := f.Lookup("accept-version")
	if !ok {
		return frame.V10, true
	}
	var best frame.Version
	found := false
	for one := range strings.SplitSeq(accepted, ",") {
		for _, v := range []frame.Version{frame.V10, frame.V11, frame.V12} {
			if strings.TrimSpace(one) == v.String() {
				best = max(best, v)
				found = true
			}
		}
	}
	return best, found
}

// maxHeartBeat caps the heart-beat intervals that a client requests.
const maxHeartBeat = 24 * time.Hour

// parseHeartBeat parses the heart-beat header. It returns how often the client can send heart-beats, and how often it
// wants to receive them.
func parseHeartBeat(s string) (sends, wants time.Duration, err error) {
	first, second, ok := strings.Cut(cmp.Or(s, "0,0"), ",")
	a, err1 := strconv.ParseUint(strings.TrimSpace(first), 10, 63)
	b, err2 := strconv.ParseUint(strings.TrimSpace(second), 10, 63)
	if !ok || err1 != nil || err2 != nil {
		return 0, 0, invalidHeader("heart-beat", s, "two numbers of milliseconds, such as 10000,10000")
	}
	limit := uint64(maxHeartBeat.Milliseconds())
	return time.Duration(min(a, limit)) * time.Millisecond, time.Duration(min(b, limit)) * time.Millisecond, nil
}

// negotiateInterval raises the client's requested heart-beat interval to the minimum. An interval of 0 disables
// heart-beats and is returned unchanged.
func negotiateInterval(requested, minimum time.Duration) time.Duration {
	if requested == 0 {
		return 0
	}
	return max(requested, minimum)
}

// heartBeat holds the timer for a connection's outgoing heart-beats. If the broker has sent nothing for a whole
// interval, it sends a newline. The fields are guarded by the connection's lock.
type heartBeat struct {
	interval time.Duration // 0 disables heart-beats
	timer    *push.Timer
}

// restart resets the timer, so that the next heart-beat is sent one interval from now. It is called after each write to
// the socket. The first call creates the timer and sets it to only half an interval.
func (h *heartBeat) restart(c *push.Conn) {
	if h.timer != nil {
		h.timer.Reset(h.interval)
	} else if h.interval > 0 {
		h.timer = push.AfterFunc(h.interval/2, func() {
			c.Lock()
			defer c.Unlock()
			if c.BufferedLocked() == 0 {
				c.WriteStatelessLocked(append(c.BufferLocked(), '\n'))
			}
		})
	}
}
