package mosquitto

import (
	"strings"

	"github.com/leasemq/broker/configs"
)

// action is how the importer handles a directive.
type action int

const (
	ofBroker   action = iota // converted, and applies to the whole broker
	ofListener               // converted, and applies to the current listener
	ofSecurity               // like ofListener with per_listener_settings, and otherwise like ofBroker
	ofBridge                 // converted, and applies to the current connection
	ofPlugin                 // loads or configures a plugin
	skipped                  // left out without changing any behavior
	ignored                  // left out with a warning, unless its value is harmless
	refused                  // stops the start, unless its value is harmless
)

// rule assigns an action to a list of directives. A name that ends in * matches every directive with that prefix.
type rule struct {
	action   action
	names    string
	text     string   // the reason to skip, what happens instead, or the alternative to a refused directive
	harmless []string // values that are accepted anyway, because they match LeaseMQ's behavior
}

func skipRule(names, reason string) rule { return rule{action: skipped, names: names, text: reason} }

func ignoreRule(names, difference string, harmless ...string) rule {
	return rule{action: ignored, names: names, text: difference, harmless: harmless}
}

func refuseRule(names, alternative string, harmless ...string) rule {
	return rule{action: refused, names: names, text: alternative, harmless: harmless}
}

// olderTLSVersions lists the values of tls_version that admit TLS 1.2, as LeaseMQ does by default.
var olderTLSVersions = []string{"tlsv1", "tlsv1.1", "tlsv1.2"}

var rules = []rule{
	{action: ofBroker, names: `include_dir listener port bind_address connection per_listener_settings
		persistence retained_persistence persistence_location persistence_file persistent_client_expiration
		autosave_interval autosave_on_changes
		max_queued_messages max_queued_bytes max_inflight_messages max_keepalive message_size_limit max_packet_size`},
	{action: ofListener, names: `protocol socket_domain max_connections websockets_origin listener_allow_anonymous
		certfile keyfile cafile capath crlfile require_certificate use_identity_as_username use_username_as_clientid
		tls_version`},
	{action: ofSecurity, names: "allow_anonymous password_file acl_file"},
	{action: ofBridge, names: `address addresses topic cleansession local_cleansession keepalive_interval
		notifications notifications_local_only notification_topic
		remote_clientid clientid remote_username username remote_password password
		bridge_cafile bridge_capath bridge_certfile bridge_keyfile bridge_tls_use_os_certs bridge_protocol_version`},
	{action: ofPlugin, names: "plugin auth_plugin global_plugin plugin_load plugin_use plugin_opt_* auth_opt_*"},

	skipRule("user", "leave this to the service manager"),
	skipRule("auth_plugin_deny_special_chars", "it concerns only plugins"),
	skipRule("local_*", "a bridge needs no login at its own broker"),
	skipRule("idle_timeout threshold", "it concerns only lazy bridges"),
	skipRule(`set_tcp_nodelay packet_buffer_size websockets_headers_size retain_expiry_interval retry_interval
		store_clean_interval bridge_reload_type`, "it tunes Mosquitto"),

	ignoreRule("log_* connection_messages websockets_log_level", "LeaseMQ logs only to standard error; see --log-level",
		"stderr"),
	ignoreRule("pid_file", "no file is written; leave this to the service manager"),
	ignoreRule("memory_limit", "LeaseMQ adapts to the machine's or container's memory; see --memory-limit", "0"),
	ignoreRule("http_dir", "a WebSocket listener serves no files"),
	ignoreRule("sys_interval", "$SYS is updated every 10 seconds", "10"),
	ignoreRule("allow_zero_length_clientid", "clients can always connect without an ID", "true"),
	ignoreRule("auto_id_prefix listener_auto_id_prefix", "LeaseMQ generates its own client IDs"),
	ignoreRule("ciphers ciphers_tls1.3 dhparamfile bridge_ciphers*", "TLS always uses LeaseMQ's cipher suites"),
	ignoreRule("check_retain_source", "a retained message stays when its publisher loses the permission", "false"),
	ignoreRule("allow_duplicate_messages", "overlapping subscriptions never duplicate a message", "false"),
	ignoreRule("max_inflight_bytes", "use max_inflight_messages to protect a small device", "0"),
	ignoreRule("max_topic_alias*", "each side of a connection can define 64 topic aliases"),
	ignoreRule("restart_timeout", "a bridge reconnects within a second, and then backs off to every 15-30 seconds"),
	ignoreRule("round_robin", "a bridge stays with the address that works, and does not return to the first", "true"),
	ignoreRule("try_private", "a bridge logs in as an ordinary client only if the remote refuses a bridge", "true"),
	ignoreRule("bridge_attempt_unsubscribe", "a bridge always removes its former subscriptions", "true"),
	ignoreRule("bridge_session_expiry_interval", "unless cleansession is true, the session at the remote never expires"),
	ignoreRule("bridge_tcp_*", "a bridge detects a dead connection with keepalive_interval"),
	ignoreRule("bridge_receive_maximum bridge_max_topic_alias", "a bridge has a window of 100 messages, and no aliases"),

	// An alternative to an access directive must grant no more than the directive, or say what it grants.
	refuseRule("psk_*", "TLS with pre-shared keys is not supported; "+
		"use certfile, keyfile, 'require_certificate true' and a cafile whose CA signs only these clients"),
	refuseRule("bridge_psk bridge_identity", "TLS with pre-shared keys is not supported; "+
		"use bridge_cafile, bridge_certfile and bridge_keyfile"),
	refuseRule("mount_point", "topics cannot get a prefix; use the full names in the clients, "+
		"and an acl_file in which every rule for them, including anonymous and pattern rules, starts with the prefix"),
	refuseRule("bridge_tls_version", "a bridge cannot turn TLS 1.2 off; write tlsv1.2 only if it may connect without TLS 1.3",
		olderTLSVersions...),
	refuseRule("tls_keyform tls_engine*", "keys must be PEM files", "pem"),
	refuseRule("disable_client_cert_date_checks", "expired certificates are always refused; renew them", "false"),
	refuseRule("use_subject_as_username", "use use_identity_as_username, with common names in the ACL, "+
		"but first revoke or replace certificates that share their first common name: they would be one user", "false"),
	refuseRule("clientid_prefixes", "client IDs cannot be restricted; "+
		"set 'allow_anonymous false', and keep only the permitted clients in password_file, or their CA in cafile"),
	refuseRule("accept_protocol_versions", "every MQTT version is accepted; remove this line"),
	refuseRule("bind_interface", "put the interface's address in the listener line instead"),
	refuseRule("enable_proxy_protocol proxy_protocol_*", "set listeners.NAME.trusted_proxies instead, "+
		"block the port for all other hosts, and require logins: the proxy's TLS and certificate details are ignored", "false"),
	refuseRule("enable_control_api", "use the admin API instead", "false"),
	refuseRule("global_max_clients global_max_connections", "use max_connections instead", "-1", "0"),
	refuseRule("queue_qos0_messages", "offline sessions get no QoS 0 messages; publish and subscribe with QoS 1", "false"),
	refuseRule("upgrade_outgoing_qos", "messages keep their publisher's QoS; raise it there", "false"),
	refuseRule("retain_available bridge_outgoing_retain", "retained messages cannot be turned off; remove this line", "true"),
	refuseRule("max_qos maximum_qos", "the QoS cannot be limited; remove this line", "2"),
	refuseRule("start_type", "a bridge always stays connected; use automatic", "automatic"),
	refuseRule("bridge_insecure", "the remote's certificate must name its host; "+
		"give it a subject alternative name, and remove this line", "false"),
	refuseRule("bridge_require_ocsp", "a bridge cannot check OCSP responses; without this line, it accepts a revoked remote", "false"),
	refuseRule("bridge_alpn", "a bridge cannot use ALPN; connect to a port that needs none, such as 8883"),
	refuseRule("bridge_bind_address", "a bridge cannot choose its source address; use a route instead"),
	refuseRule("bridge_max_packet_size", "a bridge cannot have a size limit of its own; use message_size_limit", "0"),
}

// lookUp returns the rule for a directive.
func lookUp(name string) (rule, bool) {
	for _, r := range rules {
		for listed := range strings.FieldsSeq(r.names) {
			prefix, isPrefix := strings.CutSuffix(listed, "*")
			if name == listed || isPrefix && strings.HasPrefix(name, prefix) {
				return r, true
			}
		}
	}
	return rule{}, false
}

// didYouMean returns a hint at the directive that an unknown name resembles, or "".
func didYouMean(name string) string {
	var known []string
	for _, r := range rules {
		known = append(known, strings.Fields(r.names)...)
	}
	if near := configs.Nearest(name, known); near != "" {
		return "; did you mean " + near + "?"
	}
	return "; see mosquitto.conf(5)"
}
