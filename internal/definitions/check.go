package definitions

import "strings"

// FirstAdmin is the name of the administrator that is added together with a broker's first credential. If that name is in
// use, it gets a suffix such as "-2".
const FirstAdmin = "broker-admin"

// IsFirstAdmin reports whether a name is FirstAdmin, with or without a suffix.
func IsFirstAdmin(name string) bool { return strings.TrimRight(name, "-0123456789") == FirstAdmin }

// ClientCheck is a check of messaging clients that the first entry of a kind turns on.
type ClientCheck struct {
	Kind    Kind
	Name    string // in commands and their output
	Entries string // what the entries are called
	Add     string // the command that adds an entry
	Empty   string // what happens while the check is on and has no entries
	Off     string // what happens while it is off
}

// ClientChecks returns all checks of messaging clients.
func ClientChecks() []ClientCheck {
	return []ClientCheck{{
		Kind: KindUser, Name: "logins", Entries: "users", Add: "broker user add",
		Empty: "every password is refused",
		Off: "anyone can connect over STOMP, MQTT, OpenWire and AMQP, with the permissions of anonymous clients, " +
			"unless the broker has other logins",
	}, {
		Kind: KindAccessKey, Name: "access-keys", Entries: "access keys", Add: "broker user key add",
		Empty: "SQS and SNS clients are refused",
		Off: "anyone can send SQS and SNS requests, with the permissions of anonymous clients, " +
			"unless the broker has other logins",
	}, {
		Kind: KindPermission, Name: "acl", Entries: "permissions", Add: "broker acl add",
		Empty: "clients are denied everything",
		Off:   "every client can use every queue and topic",
	}}
}

// Checks returns the checks that an operator can turn off: those of messaging clients, and that of the admin API.
func Checks() []ClientCheck {
	return append(ClientChecks(), ClientCheck{
		Kind: KindRole, Name: "admin-logins",
		Off: "anyone on the broker's machine can use the admin API and read all messages, unless the broker has other logins",
	})
}
