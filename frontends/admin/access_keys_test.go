package admin_test

import "testing"

func TestAccessKeysBelongToUsers(t *testing.T) {
	n := startBroker(t)
	n.do(200, `POST users?discard=true {"name":"ann"}`)
	n.do(400, `POST access-keys?discard=true {"id":"k1","user":"group:staff"}`, "invalid user")
	n.do(200, `POST access-keys?discard=true {"id":"k1","user":"ann"}`)
	n.do(200, `POST access-keys {"id":"k1","replace":true}`)
	n.do(200, `POST access-keys {"id":"ann","user":"bob"}`)
	n.do(400, `POST users/k1/disable`, "is an access key of user")
	n.do(200, `PUT quotas/k1 {"connections":1}`, "belongs to user ann")
	n.do(200, `POST users/ann/disable`, "belongs to user bob")
	n.do(200, `POST definitions {"version":1,"access_keys":["k1"],"key_users":{"k1":"bob"}}`, "stays with user ann")
	n.do(400, `POST definitions {"version":1,"key_users":{"k2":"bob"}}`, "not in access_keys")
	n.do(200, `GET access-keys`, `"id":"k1","user":"ann","disabled":true`, `"id":"ann","user":"bob","disabled":false`)

	n.do(200, `POST users/ann/enable`)
	n.do(200, `DELETE users/ann?discard=true`)
	n.do(200, `GET access-keys`, `[{"id":"ann","user":"bob","disabled":false,"source":{"user":"token:local",`)
	n.do(200, `DELETE users/bob?discard=true`, "now disabled")
	n.do(200, `GET access-keys`, `[]`)
}

func TestImportAcceptsObsoleteKeyFlags(t *testing.T) {
	n := startBroker(t)
	file := func(user string) string {
		return `{"version":1,"queues":[{"name":"q"}],"bindings":[{"filter":"a","queue":"q","users":[` + user + `]}],
			"plugins":{"sns":[{"name":"t","subscriptions":[
				{"protocol":"sqs","endpoint":"q","user":` + user + `,"user_is_key":true}]}]}}`
	}
	n.do(400, "POST definitions "+file(`{"nmae":"old-key"}`), "nmae")
	n.do(200, "POST definitions "+file(`{"name":"old-key","from_key":true}`))
	n.do(200, "GET definitions", "old-key")
}
