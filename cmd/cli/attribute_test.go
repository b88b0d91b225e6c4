package cli

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json/v2"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/sqs"
	"github.com/leasemq/broker/plugins/plugintest"
)

// The admin API and SQS must accept exactly the same message attributes.
func TestAdminAttributeRulesMatchSQS(t *testing.T) {
	engine := frontendtest.NewEngine(t)
	log := slog.New(slog.DiscardHandler)
	api, err := admin.New(engine, admin.Options{Logger: log})
	if err != nil {
		t.Fatal(err)
	}
	queues := sqs.New()
	queues.Config().(*sqs.Config).AutoCreate = "messages"
	plugintest.Init(t, queues)
	addresses, _ := frontendtest.Serve(t, queues, engine)
	bySQS, byAPI := "http://"+addresses["sqs"], serveAdmin(t, api)
	takes := func(url, contentType string, body []byte) bool {
		res, err := http.Post(url, contentType, bytes.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		_ = res.Body.Close()
		if res.StatusCode != 200 && res.StatusCode != 400 {
			t.Fatalf("%s returned %s, want status 200 or 400", url, res.Status)
		}
		return res.StatusCode == 200
	}
	one := func(name, kind, value string) []adminapi.Attribute {
		return []adminapi.Attribute{{Name: name, Type: kind, Value: value}}
	}
	cases := [][]adminapi.Attribute{
		append(one("a", "String", "x"), one("a", "String", "y")...),
		append(one("a", "String", "x"), one("A", "Binary", "y")...),
	}
	for _, name := range []string{
		"", "a", "é.٣_-", "a b", "a/b", ".a", "a.", "a..b", "aws.x", "AWS.x", "aws", "awsx", "Amazon.x", "a\n", strings.Repeat("a", 256), strings.Repeat("a", 257),
	} {
		cases = append(cases, one(name, "String", "x"))
	}
	for _, kind := range []string{"string", "String.x", "Stringx", "Number.int", "Binary.é", "Text", ".", "String.\x01", "String." + strings.Repeat("x", 250)} {
		cases = append(cases, one("a", kind, "1"))
	}
	for _, value := range []string{"", "x\ty\r\n", "\x00", "\x1f", "\uffff", "\ufffe", "\ufffd"} {
		cases = append(cases, one("a", "String", value), one("a", "Binary", value))
	}
	for _, value := range []string{
		"", "abc", "1", "-1.5", "+.5", "5.", ".", "-", "e5", "1e", "1e5", "1E-5", "0e999", "0x1", "1_0", " 1", "1\n", "1e126", "1e127", "10e126", "1e-128", "1e-129", "0.1e-128",
		"NaN", "inf", "00", "1e99999999999999999999", strings.Repeat("9", 38), strings.Repeat("9", 39), "0." + strings.Repeat("0", 60) + "1", "000" + strings.Repeat("1", 38),
	} {
		cases = append(cases, one("a", "Number", value))
	}
	for _, attributes := range cases {
		form := url.Values{"Action": {"SendMessage"}, "QueueUrl": {"q"}, "MessageBody": {"x"}}
		for i, a := range attributes {
			prefix, value, field := "MessageAttribute."+string(rune('1'+i))+".", a.Value, "StringValue"
			if strings.HasPrefix(a.Type, "Binary") {
				value, field = base64.StdEncoding.EncodeToString([]byte(value)), "BinaryValue"
			}
			form.Set(prefix+"Name", a.Name)
			form.Set(prefix+"Value.DataType", a.Type)
			form.Set(prefix+"Value."+field, value)
		}
		in, err := json.Marshal(adminapi.PublishRequest{Messages: []adminapi.NewMessage{{Body: "x", Attributes: attributes}}})
		if err != nil {
			t.Fatal(err)
		}
		want := takes(bySQS, "application/x-www-form-urlencoded", []byte(form.Encode()))
		if got := takes(byAPI+adminapi.Spec(adminapi.SendMessages).At("q").URL(), "application/json", in); got != want {
			t.Errorf("attributes %.100q: admin API accepted = %v, SQS accepted = %v; want the same result", attributes, got, want)
		}
	}
}

// serveAdmin serves f on loopback until the test ends, and returns its URL.
func serveAdmin(t *testing.T, f *admin.Server) string {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() { served <- f.Serve(ctx, ln) }()
	t.Cleanup(func() {
		stop()
		if err := <-served; err != nil {
			t.Error(err)
		}
	})
	return "http://" + ln.Addr().String()
}
