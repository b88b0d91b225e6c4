package admin_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/plugins"
)

// fullNode is a complete broker, which the definitions need because it validates and enforces them.
type fullNode struct {
	node
	addrs   map[string]string
	headers []string
}

func startBroker(t *testing.T, options ...broker.Option) *fullNode {
	t.Helper()
	b, err := broker.Run(t.Context(), append(options, broker.WithLogger(slog.New(slog.DiscardHandler)))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = b.Close() })
	return &fullNode{node: node{t: t, base: "http://" + b.Addr("admin")}, addrs: b.Addrs()}
}

// do sends a request such as "PUT quotas/ann {}", and returns the response, which must contain the given parts.
func (n *fullNode) do(status int, request string, parts ...string) string {
	n.t.Helper()
	_, body := n.expect(status, strings.Replace(request, " ", " /api/v1/", 1), n.headers...)
	for _, part := range parts {
		if !strings.Contains(body, part) {
			n.t.Errorf("%.200s returned %s, which lacks %s", request, body, part)
		}
	}
	return body
}

// aws sends an unsigned request of SQS or SNS.
func (n *fullNode) aws(query string) {
	n.t.Helper()
	res, err := new(http.Client).Post("http://"+n.addrs["sqs"], "application/x-www-form-urlencoded", strings.NewReader(query))
	if err != nil {
		n.t.Fatal(err)
	}
	defer res.Body.Close()
	if body, _ := io.ReadAll(res.Body); res.StatusCode != http.StatusOK {
		n.t.Fatalf("%s: %s", query, body)
	}
}

func TestConditionalPutKeepsOtherEdits(t *testing.T) {
	n := startBroker(t)
	for path, body := range map[string]string{
		"permissions/user:ann": `{"rules":["queue read qN"]}`,
		"quotas/ann":           `{"connections":N}`,
		"policies/p":           `{"match":"qN","settings":{}}`,
	} {
		put := func(version, value string) string {
			return "PUT " + path + "?discard=true&if_version=" + version + " " + strings.ReplaceAll(body, "N", value)
		}
		n.do(400, put("", "1"))
		n.do(200, put("0", "1"))
		n.do(409, put("0", "2"), "definition_exists")
		_, rest, _ := strings.Cut(n.do(200, "GET "+path), `"version":"`)
		version, _, _ := strings.Cut(rest, `"`)
		n.do(200, put(version, "2"))
		n.do(409, put(version, "3"), "definition_changed")
		n.do(200, "DELETE "+path)
		n.do(409, put(version, "3"), "definition_changed")
	}
}

func TestUsersAndKeys(t *testing.T) {
	n := startBroker(t)
	n.do(200, `POST users?discard=true {"name":"a/b"}`, `"password":"`, "turns on authentication")
	if body := n.do(200, `POST users {"name":"ann","password":"hunter2"}`); strings.Contains(body, "hunter2") {
		t.Errorf("the response repeats the password: %s", body)
	}
	n.do(409, `POST users {"name":"ann"}`, "definition_exists")
	n.do(400, `POST users {"name":"a:b"}`)
	n.do(400, `POST users {"name":"bob","rules":["queue read x\nuser *\nqueue all *"]}`)
	n.do(404, `GET users/bob`)
	n.do(404, `PATCH users/bob {"generate_password":true}`)
	n.do(404, `PATCH users/bob {"role":"none"}`)
	n.do(200, `PATCH users/a%2Fb {"generate_password":true}`, `"password":"`)
	n.do(200, `POST users/ann/disable`)
	n.do(200, `POST users/device/disable`, "spelling")
	n.do(200, `GET users?limit=2`, `"name":"ann","has_password":true,"disabled":true`, `"next":"ann"`)
	n.do(200, `GET users?after=broker-admin`, `{"users":[{"name":"device","has_password":false,"disabled":true,"source":{"user":"token:local"},`)
	n.do(200, `GET users?search=NN`, `{"users":[{"name":"ann"`)
	n.do(200, `POST users/ann/enable`)
	n.do(200, `GET users/ann`, `"disabled":false`)

	n.do(200, `POST access-keys?discard=true {"id":"ann"}`, `"secret":"`)
	n.do(409, `POST access-keys {"id":"ann"}`)
	n.do(200, `POST access-keys {"id":"ann","secret":"hunter2-hunter2-hunter2","replace":true}`)
	n.do(200, `GET access-keys`, `{"access_keys":[{"id":"ann","user":"ann","disabled":false,"source":{"user":"token:local",`)
	n.do(200, `DELETE access-keys/ann`)
	n.do(404, `DELETE access-keys/ann`)

	n.do(400, `PUT quotas/ann {"connections":-1}`)
	n.do(200, `PUT quotas/ann {"connections":2,"retained_size":1024}`)
	n.do(200, `PUT quotas/ann `+n.do(200, `GET quotas/ann`, `"connections":2,"retained_size":"1KiB"`))
	n.do(200, `DELETE quotas/ann`)
	n.do(200, `GET quotas`, `{"quotas":[]}`)
}

func TestRolesCannotLockEveryoneOut(t *testing.T) {
	n := startBroker(t)
	n.do(400, `POST users {"name":"bob","role":"monitor"}`, "first add an administrator")
	n.do(400, `PATCH users/typo {"role":"admin"}`, "first add an administrator")
	n.do(200, `POST users?discard=true {"name":"ann","password":"pw","role":"admin"}`)
	n.do(401, `GET users`)
	n.headers = []string{"Authorization: Basic YW5uOnB3"} // ann:pw
	n.do(400, `DELETE users/ann`, "no administrator would remain")
	n.do(200, `POST users {"name":"bob","role":"admin"}`)
	n.do(200, `GET users/bob`, `"source":{"user":"ann"}`)
	n.do(200, `DELETE users/bob`)
	n.do(404, `GET users/bob`) // the role is gone too
}

func TestPermissionsFromFilesAndTheAPI(t *testing.T) {
	startBroker(t).do(200, `POST permissions/test {"permission":"read","resource":"queue","name":"q"}`, `"allowed":true`, "no ACL")
	file := filepath.Join(t.TempDir(), "rules.acl")
	if err := os.WriteFile(file, []byte("group staff\nmember ann\nqueue deny secret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	n := startBroker(t, broker.Set("acl_file", file), broker.Set("users", "[{name: ann, password: pw}]"))
	n.do(409, `PUT permissions/group:staff {"rules":["queue all *"]}`, "from_file", "rules.acl")
	n.do(409, `DELETE permissions/group:staff`, "rules.acl")
	n.do(409, `DELETE users/ann`, "user disable")
	n.do(400, `PUT permissions/ann {"rules":["queue all *"]}`, "user:NAME")
	n.do(200, `PUT permissions/user:ann {"rules":["queue all *"]}`)
	n.do(200, `GET permissions/user:ann`, `"rules":["queue all *"]`)
	n.do(200, `GET permissions`, "rules.acl", "user:ann")
	const test = `POST permissions/test {"user":"ann","permission":"read","resource":"queue","name":%q}`
	n.do(200, fmt.Sprintf(test, "q"), `"allowed":true`, "user:ann")
	n.do(200, fmt.Sprintf(test, "secret"), `"allowed":false`, "queue deny secret", "rules.acl")
	n.do(200, `DELETE permissions/user:ann`)
	n.do(200, fmt.Sprintf(test, "q"), `"allowed":false`, "no rule")
	n.do(200, `POST users/ann/disable`)
	n.do(200, fmt.Sprintf(test, "q"), "disabled")
}

func TestDiscardingDefinitionsNeedConfirmation(t *testing.T) {
	n := startBroker(t)
	n.create("jobs", `"overflow":"drop-oldest"`)
	n.do(200, `POST queues/jobs/messages {"messages":[{"body":"a"},{"body":"b"},{"body":"c"}]}`)
	const small = `{"name":"small","match":"jobs","settings":{"max_messages":1}}`
	n.do(409, `PUT policies/small `+small, "would_discard", "about 2 messages")
	n.do(409, `POST definitions {"version":1,"policies":[`+small+`]}`, "would_discard")
	n.do(409, `POST definitions {"version":1,"queues":[{"name":"jobs","settings":{"max_messages":1}}]}`, "would_discard")
	n.do(200, `PUT policies/small?dry_run=true `+small, `"discards":{"messages":2`)
	n.do(200, `POST definitions/estimate {"policies":[`+small+`]}`, `{"messages":2`)
	n.do(200, `GET policies`, `{"policies":[]}`)

	// Removing a policy can uncover a stricter one.
	n.do(200, `PUT policies/wide {"match":">","order":-1,"settings":{"max_messages":10}}`)
	n.do(200, `PUT policies/small `+small)
	n.do(200, `GET policies/small`, `"max_messages":1`)
	n.do(409, `DELETE policies/wide`, "would_discard")
	n.do(200, `GET queues/jobs`, `"messages":3`)
	n.do(200, `DELETE policies/wide?discard=true`)
	n.do(200, `GET queues/jobs`, `"max_messages":"policy jobs"`)
	n.do(400, `PUT policies/copy {"match":"x","settings":{"copy_to":["missing"]}}`, "does not exist")
}

func TestExportAndImportReproduceABroker(t *testing.T) {
	allowHooks := broker.Set("sns.allowed_endpoints", "127.0.0.1")
	from := startBroker(t, allowHooks, broker.Edit(func(c *configs.Config) {
		c.Quotas.Connections = 100
		c.Policies = []configs.Policy{ // not in the order of their names
			{Match: "plain", Queue: configs.Queue{Prefetch: new(7)}},
			{Match: "auto", Queue: configs.Queue{FIFO: new(true)}},
			{Match: ">", Queue: configs.Queue{Prefetch: new(9)}},
		}
	}))
	from.create("plain", "")
	from.create("off", `"prefetch":0,"priority":true,"tags":{"a":"b"},"dead_letter":{"queue":"plain","max_receives":3}`)
	from.aws("Action=CreateQueue&QueueName=sqs&Attribute.1.Name=KmsMasterKeyId&Attribute.1.Value=k")
	from.aws("Action=CreateQueue&QueueName=sqs.fifo&Attribute.1.Name=FifoQueue&Attribute.1.Value=true")
	from.aws("Action=CreateTopic&Version=2010-03-31&Name=events")
	const subscribe = "Action=Subscribe&Version=2010-03-31&TopicArn=arn:aws:sns:us-east-1:000000000000:events"
	from.aws(subscribe + "&Protocol=sqs&Endpoint=arn:aws:sqs:us-east-1:000000000000:sqs&Attributes.entry.1.key=RawMessageDelivery&Attributes.entry.1.value=true")
	from.aws(subscribe + "&Protocol=http&Endpoint=http://127.0.0.1:1/hook")
	conn, err := net.Dial("tcp", from.addrs["stomp"])
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	fmt.Fprint(conn, "CONNECT\nclient-id:c\n\n\x00SUBSCRIBE\nid:1\ndestination:/queue/auto\n\n\x00",
		"SUBSCRIBE\nid:2\ndestination:/queue/Consumer.a.VirtualTopic.t\n\n\x00SUBSCRIBE\nid:3\ndestination:/topic/t\nactivemq.subscriptionName:s\n\n\x00",
		"SEND\ndestination:/queue/once\nauto-delete:true\nx-expires:600000\n\n\x00DISCONNECT\nreceipt:1\n\n\x00")
	if frames, _ := io.ReadAll(conn); !strings.Contains(string(frames), "RECEIPT") {
		t.Fatalf("got %q, want a receipt", frames)
	}
	from.do(201, `POST topics/bindings {"filter":"a/#","queue":"plain","selector":"n > 1"}`)
	from.do(200, `PUT policies/copy {"match":"off","settings":{"copy_to":["plain"]}}`)
	from.do(200, `POST users?discard=true {"name":"ann","rules":["queue all *"]}`)
	from.do(200, `POST users/device/disable`)
	from.do(200, `POST access-keys?discard=true {"id":"key"}`)
	from.do(200, `POST access-keys {"id":"key2","user":"ann"}`)
	from.do(200, `PUT quotas/ann {"retained_size":0}`)

	file := from.do(200, "GET definitions", "RawMessageDelivery", "/hook", "n > 1", "queue all *", "device", `"connections":100`)
	from.do(200, "POST definitions "+file, `"changes":[]`, `"warnings":[]`)
	to := startBroker(t, allowHooks)
	if body := to.do(200, "POST definitions?dry_run=true "+file, "create queue plain"); strings.Contains(body, "passwords") {
		t.Errorf("a dry run returned passwords: %s", body)
	}
	to.do(200, "POST definitions?discard=true "+file, "create queue plain", `"passwords":{"ann":`, `"secrets":{"key`)
	to.do(200, "GET access-keys", `"id":"key","user":"key"`, `"id":"key2","user":"ann"`)
	for _, n := range []*fullNode{from, to} {
		if diff := cmp.Diff(file, n.do(200, "GET definitions")); diff != "" {
			t.Errorf("the export differs after the import:\n%s", diff)
		}
	}
	for _, name := range []string{"plain", "off", "sqs", "sqs.fifo", "auto", "once", "Consumer.a.VirtualTopic.t"} {
		var want, got adminapi.Queue
		from.want(200, "GET", queuePath(name), "", &want)
		to.want(200, "GET", queuePath(name), "", &got)
		if diff := cmp.Diff([]any{want.Effective, want.Origins}, []any{got.Effective, got.Origins}); diff != "" {
			t.Errorf("queue %s differs:\n%s", name, diff)
		}
	}
	to.do(200, `POST users/ann/disable`)
	to.do(200, "POST definitions "+file, `"changes":[]`, "ann stays disabled")
}

func TestExportMasksSecretsInEndpoints(t *testing.T) {
	n := startBroker(t, broker.Set("sns.allowed_endpoints", "127.0.0.1"))
	n.aws("Action=CreateTopic&Version=2010-03-31&Name=t")
	n.aws("Action=Subscribe&Version=2010-03-31&TopicArn=arn:aws:sns:us-east-1:000000000000:t&Protocol=https&Endpoint=" +
		url.QueryEscape("https://u:hunter2@127.0.0.1:1/hook?token=hunter2"))
	file := n.do(200, "GET definitions", "https://u:****@127.0.0.1:1/hook?****")
	n.do(200, "POST definitions "+file, `"changes":[]`, `"warnings":[]`)
	startBroker(t).do(200, "POST definitions "+file, "skipped the subscription")
}

func TestInvalidImportChangesNothingAndGivesTheLine(t *testing.T) {
	n := startBroker(t)
	n.create("old", "")
	before := n.do(200, "GET definitions")
	// Each case continues the list of queues. Its mistake is between the bars, which become line breaks.
	for _, rest := range []string{
		`,|{"name" "a"}|]`,
		`],|"queus":[|]`,
		`,|{"name":"new"}|]`,
		`,|{"name":"mqtt/a"}|]`,
		`,{"name":"a","settings":{"delay":"1s",|"retention":"soon"|}}]`,
		`,{"name":"a","settings":{|"retension":"1d"|}}]`,
		`,{"name":"a","settings":{"dead_letter":{"queue":"d",|"max_receives":-1|}}}]`,
		`,{"name":"a","settings":{|"shards":[3]|}}]`,
		`,{"name":"old","settings":{|"priority":true|}}]`,
		`],"bindings":[{"filter":"a",|"queue":"missing"|}]`,
		`],"bindings":[{"filter":"a","queue":"new",|"selector":"a >"|}]`,
		`],"users":[{"name":"a",|"role":"boss"|}]`,
		`],"users":[{"name":"a",|"password":"x"|}]`,
		`],"permissions":[{"name":"user:a","rules":["queue read a",|"queue raed b"|]}]`,
		`],"quotas":[{"name":"a"},|{"name":"a"}|]`,
		`],"quotas":[{"name":"a",|"queues":-1|}]`,
		`],"policies":[{"name":"p","match":"a",|"apply_to":["any"]|,"settings":{"delay":"1s"}}]`,
		`],"policies":[{"name":"p","match":"a","settings":{|"dead_letter":{"max_receives":1}|}}]`,
		`],"plugins":{|"other":[]|}`,
		`],"plugins":{"sns":[{"name":"t",|"tgas":{}|}]}`,
		`],"plugins":{"sns":[{"name":"s"},{"name":"t","subscriptions":[|{"protocol":"fax","endpoint":"1"}|]}]}`,
	} {
		file := `{"version":1,"access_keys":["k"],` + "\n" + `"queues":[{"name":"new"}` + strings.ReplaceAll(rest, "|", "\n") + "}"
		n.do(400, "POST definitions?discard=true "+file, `"line 3: `)
		if after := n.do(200, "GET definitions"); after != before {
			t.Fatalf("%s changed the definitions to %s", file, after)
		}
	}
}

func TestDisablingAnAdminSubjectNamesTheUser(t *testing.T) {
	n := startBroker(t)
	for _, subject := range []string{"jwt:ann", "cert:ann", "user:ann"} {
		n.do(400, "POST users/"+subject+"/disable", `disable \"ann\"`)
	}
	n.do(200, "GET users", `{"users":[]}`)
	n.do(200, `POST users?discard=true {"name":"ann","password":"pw"}`)
	n.do(200, "POST users/oidc:ann/disable")
	n.do(200, "POST users/jwt:ann/disable?exact=true")
	n.do(200, "POST users/ann/disable")
	n.do(200, "GET users/jwt:ann", `"disabled_as":"ann"`)
	n.do(400, "POST users/cert:ann/enable", "enable that name")
}

func TestImportedBindingsAndRulesKeepTheirUsers(t *testing.T) {
	const queue = "Consumer.a.VirtualTopic.t"
	from := startBroker(t)
	from.do(200, `POST users?discard=true {"name":"ann","password":"pw","rules":["queue all *","topic read #"]}`)
	conn, err := net.Dial("tcp", from.addrs["stomp"])
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	fmt.Fprint(conn, "CONNECT\nlogin:ann\npasscode:pw\n\n\x00SUBSCRIBE\nid:1\ndestination:/queue/"+queue+"\n\n\x00DISCONNECT\nreceipt:1\n\n\x00")
	if frames, _ := io.ReadAll(conn); !strings.Contains(string(frames), "RECEIPT") {
		t.Fatalf("got %q, want a receipt", frames)
	}
	from.create("source", "")
	const rules = `"rule_users":[{"queue":"copy","user":{"name":"ann"}},{"queue":"dead","user":{"name":"bob"}}]`
	from.do(200, `POST definitions {"version":1,"queues":[{"name":"copy"},
		{"name":"source","settings":{"copy_to":["copy"],"dead_letter":{"queue":"dead","max_receives":1}},`+rules+`}]}`)
	file := from.do(200, "GET definitions", rules, `"creator":"ann"`, `"users":[{"name":"ann","listed":true}]`)
	from.do(200, "POST definitions "+file, `"changes":[]`, `"warnings":[]`)

	to := startBroker(t)
	to.do(200, "POST definitions?discard=true "+file, `"new_users":["ann","broker-admin"]`)
	to.do(200, "GET definitions", file)
	for range 2 { // the second round, after the revocation, must add nothing
		to.do(200, `POST topics/messages {"topic":"VirtualTopic/t","messages":[{"body":"a"}]}`)
		to.do(200, `POST queues/source/messages {"messages":[{"body":"a"}]}`)
		to.do(200, "GET queues/"+queue, `"messages":1`)
		to.do(200, "GET queues/copy", `"messages":1`)
		to.do(200, `PUT permissions/user:ann?discard=true {"rules":["queue all Consumer*"]}`)
	}
}

// restrictions is a part of a definitions file.
const restrictions = `"users":[{"name":"eve","disabled":true}],"permissions":[{"name":"user:ann","rules":["topic read #","queue deny payroll"]}]`

// failingImporter is a plugin that stops an import halfway.
type failingImporter struct{}

func (failingImporter) Name() string                              { return "failing" }
func (failingImporter) Config() any                               { return nil }
func (failingImporter) Init(plugins.Host) error                   { return nil }
func (failingImporter) Run(context.Context, plugins.Broker) error { return nil }
func (failingImporter) Export(context.Context) ([][]byte, error)  { return nil, nil }

func (failingImporter) Import(_ context.Context, _ []byte, dryRun bool) (changes, warnings []string, err error) {
	if dryRun {
		return nil, nil, nil
	}
	return nil, nil, core.ErrDraining
}

func TestHalfAnImportHasNoBindingWithoutItsRestrictions(t *testing.T) {
	n := startBroker(t, broker.WithPlugins(append(broker.Standard(), failingImporter{})...))
	n.do(200, `POST definitions?discard=true {"version":1,"permissions":[{"name":"user:ann","rules":["queue read *"]}]}`)
	n.do(503, `POST definitions {"version":1,`+restrictions+
		`,"queues":[{"name":"payroll"}],"bindings":[{"queue":"payroll","filter":"salaries"}],"plugins":{"failing":[{}]}}`)
	n.do(200, "GET definitions", "salaries", "queue deny payroll", `"eve"`)
}

func TestImportOfAnEmptyFileSaysSo(t *testing.T) {
	n := startBroker(t)
	n.do(400, "POST definitions", "the file is empty")
	n.do(400, "POST definitions \n", "the file is empty")
}

func TestRefusedImportChangesNothing(t *testing.T) {
	const denyAll = `"sqs_attributes":{"RedriveAllowPolicy":"{\"redrivePermission\":\"denyAll\"}"}`
	deadLetter := func(source, target string) string {
		return fmt.Sprintf(`{"name":%q,"settings":{"dead_letter":{"queue":%q,"max_receives":1}}}`, source, target)
	}
	list := func(format string, count int) string {
		items := make([]string, count)
		for i := range items {
			items[i] = fmt.Sprintf(format, i)
		}
		return strings.Join(items, ",")
	}
	n := startBroker(t)
	n.create("old", "")
	n.create("closed", denyAll)
	n.do(200, `PUT quotas/ann {"fanout":1}`)
	n.do(200, `POST definitions?discard=true {"version":1,"permissions":[{"name":"user:ann","rules":["topic read #"]}]}`)
	before := n.do(200, "GET definitions")
	for _, c := range []struct {
		status       int
		reason, rest string
	}{
		{400, "may not use closed", "," + deadLetter("old", "closed") + "]"},
		{400, "may not use d", "," + deadLetter("a", "d") + `,{"name":"d","settings":{` + denyAll + "}}]"},
		{400, "matches no forwarding rule", `,{"name":"a","rule_users":[{"queue":"b","user":{}}]}]`},
		{400, "10000 bindings", `],"bindings":[` + list(`{"queue":"old","filter":"%d"}`, 10_001) + "]"},
		{429, "quota", `],"bindings":[{"queue":"old","filter":"a"},{"queue":"old","filter":"#","users":[{"name":"ann"}]},{"queue":"new","filter":"#","users":[{"name":"ann"}]}]`},
		{400, "its share", `],"plugins":{"sns":[{"name":"t","subscriptions":[` + list(`{"protocol":"sqs","endpoint":"q%d","user":{"name":"bob"}}`, 7_501) + "]}]}"},
	} {
		n.do(c.status, `POST definitions {"version":1,`+restrictions+`,"queues":[{"name":"new"}`+c.rest+"}", c.reason, "line 1")
		if after := n.do(200, "GET definitions"); after != before {
			t.Fatalf("after the refusal %q, the definitions are %.500s", c.reason, after)
		}
	}
	// A file can open a dead-letter queue and use it.
	n.do(200, `POST definitions {"version":1,"queues":[`+deadLetter("a", "closed")+`,{"name":"closed","settings":{`+strings.Replace(denyAll, "deny", "allow", 1)+"}}]}")
}

func TestImportShowsOldAndNewValues(t *testing.T) {
	t.Parallel()
	n := startBroker(t)
	n.do(200, `POST definitions {"version":1,"queues":[{"name":"q","settings":{"max_messages":5}}],
		"bindings":[{"filter":"x/#","queue":"q","selector":"n = 1"}],"quotas":[{"name":"*","queues":7}],
		"policies":[{"name":"p","match":"q","settings":{"max_messages":5}}],
		"schedules":[{"name":"s","cron":"0 0 1 1 *","queue":"q","message":{"body":"a"}}],
		"plugins":{"sns":[{"name":"t","tags":{"team":"a"}}]}}`)
	n.do(200, `POST definitions?dry_run=true {"version":1,"queues":[{"name":"q","settings":{"max_messages":6}}],
		"bindings":[{"filter":"x/#","queue":"q"}],"quotas":[{"name":"*","queues":8}],
		"policies":[{"name":"p","match":"r","settings":{"max_messages":5}}],
		"schedules":[{"name":"s","cron":"0 0 1 1 *","queue":"q","message":{"body":"b"}}],
		"plugins":{"sns":[{"name":"t","tags":{"team":"b"}}]},"access_keys":["key"],
		"users":[{"name":"ann","has_password":true,"role":"admin"}],
		"permissions":[{"name":"user:ann","rules":["queue read q"]},{"name":"user:bob","rules":["queue deny q"]}]}`,
		`"values":[{"name":"max_messages","old":"5","new":"6"}]}`,
		`"values":[{"name":"selector","old":"n = 1"}]}`,
		`"values":[{"name":"queues","old":"7","new":"8"}]}`,
		`"values":[{"name":"match","old":"q","new":"r"}]}`,
		`"values":[{"name":"message.body","old":"a","new":"b"}]}`,
		`update SNS topic t (tags.team: a -`,
		`{"change":"create user ann","widens_access":true}`,
		`"values":[{"name":"user","new":"key"}],"widens_access":true}`,
		`"values":[{"name":"role","new":"admin"}],"widens_access":true}`,
		`"values":[{"name":"rule","new":"queue read q"}],"widens_access":true}`,
		`"values":[{"name":"rule","new":"queue deny q"}]}`)
}

func TestExportKeepsAQueuePaused(t *testing.T) {
	t.Parallel()
	from := startBroker(t)
	from.do(201, `POST queues {"name":"q"}`)
	from.do(200, "POST queues/q/pause")
	file := from.do(200, "GET definitions", `"paused":true`)

	to := startBroker(t)
	to.do(200, "POST definitions "+file, "queue q starts paused")
	to.do(200, "GET queues/q", "paused_at")
	to.do(200, "POST queues/q/resume")
	to.do(200, "POST definitions "+file, "keeps delivering here")
}
