package bridge

import (
	"cmp"
	"math"
	"strings"
	"time"

	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/bridge/internal/mqtt"
	"github.com/leasemq/broker/internal/printable"
)

// maxQoS returns the highest QoS with which messages cross an MQTT link.
func (l *Link) maxQoS() byte {
	if l.QoS == nil {
		return 1
	}
	return byte(*l.QoS)
}

// resolved returns an MQTT link in the form in which it runs: Topic is the whole local filter, and the remote's name of a
// topic is the local one with RemotePrefix in place of LocalPrefix. Other links are unchanged.
func (l Link) resolved(protocol string) *Link {
	if protocol != protocolMQTT {
		return &l
	}
	if prefix, ok := strings.CutSuffix(l.Address, placeholder); ok {
		l.RemotePrefix = prefix
	} else if l.Address != "" { // one topic with two names
		l.LocalPrefix = l.Topic
		l.Topic = ""
		l.RemotePrefix = l.Address
	}
	l.Topic = l.LocalPrefix + l.Topic
	l.Address = ""
	return &l
}

// remoteFilter returns the remote's name of a resolved link's filter.
func (l *Link) remoteFilter() string {
	return l.RemotePrefix + strings.TrimPrefix(l.Topic, l.LocalPrefix)
}

// toRemote returns the remote's name of a local topic, and reports whether a resolved link covers the topic. Both names
// must match their filter, so that a topic such as PREFIX/$SYS cannot reach a system topic.
func (l *Link) toRemote(local string) (string, bool) {
	rest, ok := strings.CutPrefix(local, l.LocalPrefix)
	remote := l.RemotePrefix + rest
	return remote, ok && remote != "" && match.Matches(l.Topic, local) && match.Matches(l.remoteFilter(), remote)
}

// toLocal is the inverse of toRemote.
func (l *Link) toLocal(remote string) (string, bool) {
	rest, ok := strings.CutPrefix(remote, l.RemotePrefix)
	local := l.LocalPrefix + rest
	return local, ok && local != "" && match.Matches(l.Topic, local) && match.Matches(l.remoteFilter(), remote)
}

// systemTopic reports whether a topic or filter is one that the broker gives a meaning of its own.
func systemTopic(name string) bool {
	first, _, _ := strings.Cut(name, "/")
	return first == "$SYS" || first == "$share" || first == "$queue" || first == "$temp"
}

// mqttRemote checks the settings of a remote that concern only MQTT.
func (k *checker) mqttRemote(key string, r *Remote) {
	if len(r.URLs) > 0 && r.protocol() != protocolMQTT {
		const problem = "only an MQTT remote has this setting"
		k.refuse(r.ClientID != "", key+".client_id", problem)
		k.refuse(r.CleanSession, key+".clean_session", problem)
		k.refuse(r.LocalCleanSession, key+".local_clean_session", problem)
		k.refuse(r.KeepAlive != 0, key+".keep_alive", problem)
		k.refuse(r.MQTTVersion != "", key+".mqtt_version", problem)
		k.refuse(r.StateTopic != "", key+".state_topic", problem)
	}
	k.refuse(len(r.ClientID) > math.MaxUint16 || strings.ContainsFunc(r.ClientID, printable.IsControl),
		key+".client_id",
		"use at most 65,535 bytes, without control characters")
	k.refuse(r.MQTTVersion != "" && r.MQTTVersion != mqtt.Version5 && r.MQTTVersion != mqtt.Version311,
		key+".mqtt_version",
		"unsupported version %q: use 5 or 3.1.1", r.MQTTVersion)
	k.refuse(r.KeepAlive%time.Second != 0, key+".keep_alive", "invalid interval %v: use whole seconds", r.KeepAlive)
	k.refuse(r.StateLocalOnly && r.StateTopic == "", key+".state_local_only", "set state_topic too")
	if r.StateTopic != "" {
		k.refuse(match.CheckTopic(r.StateTopic) != nil, key+".state_topic",
			"invalid topic %q: use a name without wildcards", r.StateTopic)
		k.refuse(systemTopic(r.StateTopic) && !match.Matches("$SYS/broker/connection/+/state", r.StateTopic),
			key+".state_topic",
			"the only system topic that a bridge can publish to is $SYS/broker/connection/NAME/state")
	}
}

// mqttLink checks the settings of a link that concern only MQTT.
func (k *checker) mqttLink(key string, l *Link, protocol string) {
	if protocol != protocolMQTT {
		const problem = "only an MQTT link has this setting"
		k.refuse(l.QoS != nil, key+".qos", problem)
		k.refuse(l.LocalPrefix != "", key+".local_prefix", problem)
		k.refuse(l.RemotePrefix != "", key+".remote_prefix", problem)
		return
	}
	k.refuse(l.QoS != nil && *l.QoS != 0 && *l.QoS != 1, key+".qos",
		"use 0 or 1; a link cannot deliver exactly once, so it forwards QoS 2 messages with QoS 1")
	if match.CheckFilter(l.Topic) != nil {
		return // the caller has reported it
	}
	before := len(k.errs)
	prefix, isPrefix := strings.CutSuffix(cmp.Or(l.Address, placeholder), placeholder)
	if isPrefix {
		isPrefix = !strings.ContainsAny(prefix, "+#") && (prefix == "" || strings.HasSuffix(prefix, "/"))
	}
	isTopic := match.CheckTopic(l.Address) == nil && match.CheckTopic(l.Topic) == nil &&
		!strings.Contains(l.Address, placeholder)
	k.refuse(!isPrefix && !isTopic, key+".address",
		"an MQTT address must be a prefix followed by %s, such as site/eu/%[1]s, "+
			"or one topic if the link's has no wildcard", placeholder)
	k.refuse(l.Address != "" && l.LocalPrefix+l.RemotePrefix != "", key+".address",
		"set either address, or local_prefix and remote_prefix")
	k.prefix(key+".local_prefix", l.LocalPrefix, l.Topic)
	k.prefix(key+".remote_prefix", l.RemotePrefix, l.Topic)
	if len(k.errs) == before {
		remote := l.resolved(protocol).remoteFilter()
		k.refuse(l.incoming() && (strings.HasPrefix(remote, "$share/") || strings.HasPrefix(remote, "$queue/")),
			key+".topic",
			"a link cannot use the shared subscription %q", remote)
	}
}

func (k *checker) prefix(key, prefix, filter string) {
	k.refuse(strings.ContainsAny(prefix, "+#") || match.CheckFilter(prefix+filter) != nil, key,
		`%q is not a valid topic filter: a prefix has no wildcards, and usually ends with "/"`, prefix+filter)
}
