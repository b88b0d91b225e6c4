package stomp

import (
	"cmp"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// versions lists the supported protocol versions.
const versions = "1.0,1.1,1.2"

// login handles the first frame, which must be CONNECT or STOMP.
func (c *conn) login(f *frame.Frame) error {
	if f.Command != frame.Connect && f.Command != frame.Stomp {
		return fail("Not connected", "The first frame must be CONNECT or STOMP.")
	}
	if len(f.Body) > 0 {
		return fail("Malformed frame", "%s must not have a body.", f.Command)
	}
	version, ok := negotiate(f)
	if !ok {
		return &fault{message: "Version mismatch", detail: "Supported versions are " + versions, version: true}
	}
	// A STOMP 1.0 client may pad its headers with spaces.
	get := func(name string) string { return f.Get(name) }
	if version == frame.V10 {
		get = func(name string) string {
			for _, h := range f.Headers {
				if strings.TrimSpace(h.Name) == name {
					return strings.TrimSpace(h.Value)
				}
			}
			return ""
		}
	}
	if may := c.server.options.Authenticate; may != nil {
		if !may(get("login"), get("passcode")) {
			c.server.refusals.Warn(c.socket.RemoteAddr(), "user", get("login"))
			return fail("Access refused", "Invalid login or passcode.")
		}
		c.user = get("login")
		c.client = c.server.clientOf(core.Principal{Name: c.user})
	}
	sends, wants, err := parseHeartBeat(get("heart-beat"))
	if err != nil {
		return err
	}
	minimum := c.server.options.HeartBeatMin
	ours, theirs := negotiateInterval(wants, minimum), negotiateInterval(sends, minimum)

	c.session = core.NewMessageID().String()
	if err := c.claimClientID(get("client-id")); err != nil {
		return err
	}
	c.reader.SetVersion(version)
	o := &c.server.options
	c.reader.SetLimits(frame.Limits{
		CommandBytes: maxCommandBytes, HeaderBytes: o.HeaderBytesMax, Headers: o.HeadersMax, BodyBytes: o.BodyBytesMax,
	})
	if theirs > 0 {
		c.readTimeout = 2*theirs + time.Second
	}
	c.owner = c.client.NewOwner()
	c.loggedIn = true

	c.mu.Lock()
	defer c.mu.Unlock()
	c.version, c.in = version, true
	c.server.counters.connected.Add(1)
	// Send heart-beats early to allow for network delay.
	c.heartBeatInterval = ours * 6 / 10
	b := frame.AppendCommand(c.out.begin(), frame.Connected)
	b = append(b, "version:"+version.String()+"\nheart-beat:"...)
	b = strconv.AppendInt(b, ours.Milliseconds(), 10)
	b = append(b, ',')
	b = strconv.AppendInt(b, theirs.Milliseconds(), 10)
	b = append(b, "\nserver:LeaseMQ\nsession:"+c.session+"\n"...)
	if id := get("request-id"); id != "" && !strings.ContainsAny(id, ":\\") {
		b = append(b, "response-id:"+id+"\n"...)
	}
	c.out.put(frame.AppendEnd(b))
	c.out.poke()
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
				best, found = max(best, v), true
			}
		}
	}
	return best, found
}

// maxHeartBeat caps the intervals that a client requests.
const maxHeartBeat = 24 * time.Hour

// parseHeartBeat returns the intervals at which the client can send and wants to receive heart-beats.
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

// negotiateInterval raises a requested heart-beat interval to the minimum. Zero disables heart-beats.
func negotiateInterval(requested, minimum time.Duration) time.Duration {
	if requested == 0 {
		return 0
	}
	return max(requested, minimum)
}
