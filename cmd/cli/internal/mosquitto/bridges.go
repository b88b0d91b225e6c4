package mosquitto

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/broker/cmd/cli/internal/notes"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/bridge"
)

// systemCAs is where Linux distributions keep the CAs that a bridge trusts by default.
const systemCAs = "/etc/ssl/certs"

// Mosquitto's default and lowest keepalive_interval, in seconds.
const defaultBridgeKeepAlive, minBridgeKeepAlive = 60, 5

func (c *converter) convertBridges() {
	config, _ := c.out.Config.Section("bridge").(*bridge.Config)
	host, _ := os.Hostname() // without it, the names below are only less distinctive
	for _, b := range c.setup.connections {
		if config == nil {
			c.refuse(b.start, "this build has no bridge plugin")
			continue
		}
		key := fmt.Sprintf("bridge.remotes[%d]", len(config.Remotes))
		remote := c.remote(b, host)
		for i, r := range c.routes(b) {
			remote.Links = append(remote.Links, r.link())
			c.out.SetOrigin(fmt.Sprintf("%s.links[%d]", key, i), r.from.origin())
		}
		config.Remotes = append(config.Remotes, remote)
		c.out.SetOrigin(key, b.start.origin())
		c.out.SetOrigin("bridge.remotes", c.main.origin())
		c.set(c.main, "bridge.site", identifier(host))
	}
}

var notInIdentifier = regexp.MustCompile(`[^A-Za-z0-9_-]`)

// identifier turns text into a valid name for a site or remote.
func identifier(text string) string {
	return fmt.Sprintf("%.64s", notInIdentifier.ReplaceAllString(cmp.Or(text, "mosquitto"), "-"))
}

// remote converts a connection, apart from its topics.
func (c *converter) remote(b *block, hostname string) bridge.Remote {
	r := bridge.Remote{
		Name:         identifier(b.start.word(0)),
		ClientID:     cmp.Or(b.get("remote_clientid", "clientid").value, hostname+"."+b.start.word(0)),
		CleanSession: c.boolean(b.get("cleansession"), false),
		User:         b.get("remote_username", "username").value,
		MQTTVersion:  "3.1.1",
		KeepAlive:    defaultBridgeKeepAlive * time.Second,
	}
	r.LocalCleanSession = c.boolean(b.get("local_cleansession"), r.CleanSession)
	if d := b.get("keepalive_interval"); d.present() {
		r.KeepAlive = time.Duration(min(max(c.number(d), minBridgeKeepAlive), maxKeepAlive)) * time.Second
	}
	if d := b.get("bridge_protocol_version"); d.is("mqttv50") {
		r.MQTTVersion = "5"
	} else if d.present() && !d.is("mqttv311") {
		c.refuse(d, "use mqttv311 or mqttv50")
	}
	if d := b.get("remote_password", "password"); d.present() && r.User == "" {
		c.note(d, notes.NotNeeded, "Mosquitto also sends no password without a user name")
	} else if d.present() {
		r.Password = configs.Secret(d.value)
		if info, err := os.Stat(d.file); err == nil && info.Mode()&0o004 != 0 {
			c.note(d, notes.Changed, "other users can read this password; restrict the file's permissions")
		}
	}
	r.URLs = c.urls(b, c.convertBridgeTLS(b, &r))
	c.convertNotifications(b, &r)
	return r
}

// convertBridgeTLS sets the remote's certificates, and returns the scheme of its URLs.
func (c *converter) convertBridgeTLS(b *block, r *bridge.Remote) (scheme string) {
	caFile := b.get("bridge_cafile")
	caPath := b.get("bridge_capath")
	if caPath.present() && filepath.Clean(caPath.value) != systemCAs {
		c.refuse(caPath, "the only supported directory is %s; put the CAs into one file, and name that in bridge_cafile",
			systemCAs)
	}
	usesSystemCAs := c.boolean(b.get("bridge_tls_use_os_certs"), false) || caPath.present()
	if !caFile.present() && !usesSystemCAs {
		for _, d := range b.all("bridge_certfile", "bridge_keyfile") {
			c.note(d, notes.NotNeeded, "Mosquitto also uses no TLS without bridge_cafile")
		}
		return "mqtt"
	}
	if caFile.present() && usesSystemCAs {
		c.note(caFile, notes.Changed, "the bridge trusts only this file, and not the system's CAs")
	}
	r.CAFile = c.requireFile(caFile)
	r.CompleteChain = caFile.present()
	r.RequireRoot = !usesSystemCAs // otherwise, the root may be one of the system's
	if r.RequireRoot {
		c.noteRootlessCAs(caFile)
	}
	r.CertFile = c.requireFile(b.get("bridge_certfile"))
	r.KeyFile = c.requireFile(b.get("bridge_keyfile"))
	return "mqtts"
}

func (c *converter) urls(b *block, scheme string) (urls []string) {
	for address := range strings.FieldsSeq(b.get("address", "addresses").value) {
		if address[0] == '#' {
			break
		}
		host := address
		port := strconv.Itoa(defaultPort) // also with TLS
		if i := strings.LastIndexByte(address, ':'); i >= 0 {
			host = address[:i]
			port = address[i+1:]
		}
		urls = append(urls, scheme+"://"+net.JoinHostPort(strings.Trim(host, "[]"), port))
	}
	if urls == nil {
		c.refuse(b.start, "add an address line")
	}
	return urls
}

func (c *converter) convertNotifications(b *block, r *bridge.Remote) {
	if !c.boolean(b.get("notifications"), true) {
		return
	}
	topic := b.get("notification_topic")
	if !topic.present() && strings.ContainsAny(r.ClientID, "/+#") {
		c.note(b.start, notes.NotSupported, "its state is not published, because the client ID is not one topic level; "+
			"set notification_topic")
		return
	}
	r.StateTopic = cmp.Or(topic.value, "$SYS/broker/connection/"+r.ClientID+"/state")
	r.StateLocalOnly = c.boolean(b.get("notifications_local_only"), false)
}

// route is one direction of a topic line.
type route struct {
	from                      directive
	direction                 string
	pattern                   string // empty if the prefixes are whole topics
	localPrefix, remotePrefix string
	qos                       int
}

// covers reports whether r forwards every message of other, under the same name.
func (r route) covers(other route) bool {
	sameMapping := r.localPrefix == other.localPrefix && r.remotePrefix == other.remotePrefix
	return r.direction == other.direction && sameMapping &&
		match.Covers(r.localPrefix+r.pattern, other.localPrefix+other.pattern)
}

// conflicts reports whether r and other subscribe to some of the same topics at the remote.
func (r route) conflicts(other route) bool {
	incoming := r.direction == "in" && other.direction == "in"
	return incoming && match.Overlap(r.remotePrefix+r.pattern, other.remotePrefix+other.pattern)
}

// link converts r. The link's name is part of that of its queue, so it must not depend on the order of the lines.
func (r route) link() bridge.Link {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", r.pattern, r.localPrefix, r.remotePrefix))
	l := bridge.Link{
		Name: fmt.Sprintf("%s-%x", r.direction, sum[:4]), Direction: r.direction, QoS: &r.qos, Relay: r.direction == "out",
		Topic: r.pattern, LocalPrefix: r.localPrefix, RemotePrefix: r.remotePrefix,
	}
	if r.pattern == "" {
		l.Topic = r.localPrefix
		l.Address = r.remotePrefix
		l.LocalPrefix = ""
		l.RemotePrefix = ""
	}
	return l
}

// routes converts the topic lines of a connection. It merges overlapping routes, so that no message is forwarded twice.
func (c *converter) routes(b *block) (kept []route) {
	lines := b.all("topic")
	if len(lines) == 0 {
		c.refuse(b.start, "add a topic line")
	}
	for _, d := range lines {
		for _, r := range c.parseTopic(d) {
			kept = c.mergeRoute(kept, r)
		}
	}
	for i, r := range kept {
		if j := slices.IndexFunc(kept[:i], r.conflicts); j >= 0 {
			c.refuse(r.from, "messages would arrive twice, because line %d overlaps this one; "+
				"use one filter that covers both", kept[j].from.line)
		}
	}
	return kept
}

func (c *converter) mergeRoute(kept []route, r route) []route {
	absorb := func(wide *route, narrow route) {
		wide.qos = max(wide.qos, narrow.qos)
		c.note(narrow.from, notes.NotNeeded, "line %d covers it in the direction %s", wide.from.line, wide.direction)
	}
	if i := slices.IndexFunc(kept, func(other route) bool { return other.covers(r) }); i >= 0 {
		absorb(&kept[i], r)
		return kept
	}
	for _, other := range kept {
		if r.covers(other) {
			absorb(&r, other)
		}
	}
	return append(slices.DeleteFunc(kept, r.covers), r)
}

// parseTopic parses "PATTERN [DIRECTION [QOS [LOCAL_PREFIX [REMOTE_PREFIX]]]]". A pattern with spaces is in quotes.
func (c *converter) parseTopic(d directive) (routes []route) {
	r := route{from: d, pattern: d.word(0)}
	rest := strings.TrimPrefix(d.value, r.pattern)
	if quoted, ok := strings.CutPrefix(d.value, `"`); ok {
		r.pattern, rest, _ = strings.Cut(quoted, `"`)
	}
	words := []string{"out", "0", "", ""}
	for i, word := range strings.Fields(rest) {
		if i == len(words) || word[0] == '#' {
			break
		}
		words[i] = word
		if word == `""` {
			words[i] = ""
		}
	}
	r.localPrefix = words[2]
	r.remotePrefix = words[3]
	directions := map[string][]string{"in": {"in"}, "out": {"out"}, "both": {"in", "out"}}[strings.ToLower(words[0])]
	qos := slices.Index([]string{"0", "1", "2"}, words[1])
	if directions == nil || qos < 0 || r.pattern == "" && (r.localPrefix == "" || r.remotePrefix == "") {
		c.refuse(d, `use PATTERN [in|out|both [0|1|2 [LOCAL_PREFIX REMOTE_PREFIX]]]; the pattern "" needs both prefixes`)
		return nil
	}
	if qos == 2 {
		c.note(d, notes.Changed, "a bridge forwards with at most QoS 1, so a failure can repeat a message")
	}
	r.qos = min(qos, 1)
	for _, direction := range directions {
		r.direction = direction
		routes = append(routes, r)
	}
	return routes
}
