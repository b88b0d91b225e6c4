// Package access implements access control lists (ACLs) for queues and topics. A [Policy] uses the format of
// Mosquitto's acl_file, extended with queues and groups:
//
//	# Anonymous clients:
//	topic read public/#
//
//	user worker
//	topic write answers/#
//	queue readwrite orders*
//	queue all worker-*
//
//	# All clients; %u is the user name and %c the client ID:
//	pattern readwrite devices/%u/#
//
//	group readers
//	member ann
//	member bob
//	queue read orders*
//
//	# Another LeaseMQ broker, whose messages keep their origin and sender:
//	user site-eu
//	bridge
//
//	user *
//	queue write audit
//
// Access is denied by default, and a deny rule overrides all others. Policy and [Rights] are immutable and safe
// for concurrent use.
package access
