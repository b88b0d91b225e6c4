package activemq

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"golang.org/x/crypto/bcrypt"

	"github.com/leasemq/broker/internal/testing/tier"
)

// convert converts activemq.xml among files that are given as alternating names and contents.
func convert(t *testing.T, o Options, files ...string) (*Result, error) {
	t.Helper()
	t.Chdir(t.TempDir())
	for i := 0; i < len(files); i += 2 {
		if err := os.WriteFile(files[i], []byte(files[i+1]), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return Convert("activemq.xml", o)
}

// TestConvert compares the notes and files of each input in testdata/convert. Use -rewrite to update them.
func TestConvert(t *testing.T) {
	datadriven.RunTest(t, filepath.Join("testdata", "convert"), func(t *testing.T, d *datadriven.TestData) string {
		result, err := convert(t, Options{}, "activemq.xml", d.Input)
		if err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		for _, n := range result.Notes {
			fmt.Fprintf(&out, "%d: %s: %s\n", n.Line, n.Kind, n.Text)
		}
		return out.String() + result.Files[ConfigFile] + result.Files["database-url"]
	})
}

func TestUnsafeInputFails(t *testing.T) {
	const guests = `<simpleAuthenticationPlugin anonymousAccessAllowed="true" anonymousGroup="g"/>`
	plugins := func(text string) string { return "<plugins>" + text + "</plugins>" }
	acl := func(text string) string {
		return plugins(guests + "<authorizationPlugin><map><authorizationMap>" + text + "</authorizationMap></map></authorizationPlugin>")
	}
	entries := func(text string) string { return acl("<authorizationEntries>" + text + "</authorizationEntries>") }
	password := func(text string) string {
		return plugins(`<simpleAuthenticationPlugin><users><authenticationUser username="u" password="` + text + `"/></users></simpleAuthenticationPlugin>`)
	}
	uri := func(text string) string {
		return `<transportConnectors><transportConnector uri="` + text + `"/></transportConnectors>`
	}
	for _, c := range []struct{ body, want string }{
		{`<plugins>`, "malformed XML"},
		{`<a b="1" b="2"/>`, "repeated"},
		{`<a password="x&hunter2"/>`, "malformed XML"},
		{`<!DOCTYPE a [<!ENTITY x SYSTEM "file:///etc/passwd">]>`, "DOCTYPE"},
		{`<beans profile="live"><broker/></beans>`, "second <broker>"},
		{plugins(`<bean class="org.example.Filter"/>`), "org.example.Filter"},
		{plugins(`<bean class="org.example.LoggingBrokerPlugin"/>`), "may restrict access"},
		{plugins(`<jaasCertificateAuthenticationPlugin/>`), "may restrict access"},
		{plugins(`<jaasAuthenticationPlugin/>`), "login.config"},
		{plugins(`<authorizationPlugin/>`), "needs the users"},
		{plugins(`<simpleAuthenticationPlugin userPasswords="#map"/>`), "userPasswords"},
		{plugins(guests + guests), "second authentication plugin"},
		{plugins("") + plugins(guests), "may restrict access"},
		{plugins(guests + `<authorizationPlugin><map><cachedLDAPAuthorizationMap/></map></authorizationPlugin>`), "only an authorizationMap"},
		{`<property name="plugins" ref="list"/>`, "may restrict access"},
		{`<messageAuthorizationPolicy><bean class="X"/></messageAuthorizationPolicy>`, "may restrict access"},
		{entries(`<authorizationEntry queue="a*" read="g"/>`), "cannot express"},
		{entries(`<authorizationEntry queue="%u" read="g"/>`), "cannot express"},
		{entries(`<authorizationEntry queue="a&#10;queue all b" read="g"/>`), "cannot express"},
		{entries(`<authorizationEntry queue="a" topic="a" read="g"/>`), "both queue and topic"},
		{acl(`<tempDestinationAuthorizationEntry><tempDestinationAuthorizationEntry admin="x"/></tempDestinationAuthorizationEntry>`), "temporary"},
		{acl(`<tempDestinationAuthorizationEntry><tempDestinationAuthorizationEntry admin="g" read="g"/></tempDestinationAuthorizationEntry>`), "temporary"},
		{uri("ssl://0.0.0.0:1?transport.needClientAuth=true"), "--client-ca"},
		{uri("ssl://0.0.0.0:1?needClientAuth=true") + `<sslContext><sslContext crlPath="a.crl"/></sslContext>`, "listeners.openwire_tls.client_crl_file"},
		{uri("ssl://0.0.0.0:1?needClientAuth=false&amp;needClientAuth=true"), "may restrict access"},
		{uri("ssl://0.0.0.0:1") + plugins(`<jaasDualAuthenticationPlugin/>`), "logins by certificate"},
		{`<property-placeholder location="gone"/>` + password("${key:default}"), "may be set in gone"},
		{password("${key}"), "--property key=VALUE"},
		{password("${loop}"), "cycle"},
		{password("#{bean.key}"), "Spring expression"},
	} {
		_, err := convert(t, Options{Environ: []string{"loop=${loop}"}}, "activemq.xml", "<broker>\n"+c.body+"</broker>")
		if got := fmt.Sprint(err); !strings.Contains(got, c.want) || !strings.HasPrefix(got, "activemq.xml:2: ") || strings.Contains(got, "hunter2") {
			t.Errorf("%s\ngot %s, want an error in line 2 with %q", c.body, got, c.want)
		}
	}
}

func TestAConnectorWithoutTLS12RequiresTLS13(t *testing.T) {
	for options, want := range map[string]bool{
		"transport.enabledProtocols=TLSv1.3":         true,
		"enabledProtocols=TLSv1.1,TLSv1.3":           true,
		"transport.enabledProtocols=TLSv1.2,TLSv1.3": false,
		"maximumConnections=5":                       false,
	} {
		r, err := convert(t, Options{}, "activemq.xml",
			`<broker><transportConnectors><transportConnector uri="ssl://0.0.0.0:1?`+options+`"/></transportConnectors></broker>`)
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Contains(r.Files["broker.yaml"], `min_tls_version: "1.3"`); got != want {
			t.Errorf("%s: requires TLS 1.3 = %v, want %v:\n%s", options, got, want, r.Files["broker.yaml"])
		}
	}
}

func requirePassword(t *testing.T, r *Result, name, password string) {
	t.Helper()
	_, rest, _ := strings.Cut(r.Files["users"], "\n"+name+":")
	hash, _, _ := strings.Cut(rest, "\n")
	if err := bcrypt.CompareHashAndPassword([]byte(hash), []byte(password)); err != nil {
		t.Errorf("the password of %s is not %q: %v", name, password, err)
	}
}

func TestPlaceholdersAndImports(t *testing.T) {
	o := Options{Properties: map[string]string{"a": "flag"}, Environ: []string{"b=env", "c=env", "ACTIVEMQ_ENCRYPTION_PASSWORD=key"}}
	r, err := convert(t, o,
		"activemq.xml", `<beans><import resource="other.xml"/><bean class="x.PropertyPlaceholderConfigurer">
			<property name="locations"><list><value>file:${activemq.conf}/my.properties</value></list></property></bean></beans>`,
		"other.xml", `<beans><broker dataDirectory="${unused}"><plugins><simpleAuthenticationPlugin><users>
			<authenticationUser username="ann" password="${a} ${b:${unused}} ${c} ${d:${e:x:y}} ${f}"/>
			</users></simpleAuthenticationPlugin></plugins></broker></beans>`,
		"my.properties", "a=file\nb : fi\\\n  le\nf=ENC(c2FsdHNhbHRP6qWPmrTDEA==)\n")
	if err != nil {
		t.Fatal(err)
	}
	requirePassword(t, r, "ann", "flag file env x:y hidden")
}

func TestJAAS(t *testing.T) {
	tier.Integration(t)
	const (
		files = jaasPackage + `PropertiesLoginModule sufficient ` + jaasPackage + `properties.user="u" /* } */ ` + jaasPackage + `properties.group=g;`
		guest = jaasPackage + `GuestLoginModule sufficient debug=true;`
	)
	run := func(modules string) (*Result, error) {
		return convert(t, Options{}, "activemq.xml", `<broker><plugins><jaasAuthenticationPlugin configuration="mine"/>
			<authorizationPlugin><map><authorizationMap><authorizationEntries><authorizationEntry queue="q" read="staff" write="guests"/>
			</authorizationEntries></authorizationMap></map></authorizationPlugin></plugins></broker>`,
			"login.config", "other { x.LDAP required; }; // {\nmine {"+modules+"};", "u", "ann=secret\nplain=ENC(x)\n*=any\nlong="+strings.Repeat("x", 73), "g", "staff=ann")
	}
	r, err := run(files + guest)
	if err != nil {
		t.Fatal(err)
	}
	requirePassword(t, r, "ann", "secret")
	requirePassword(t, r, "plain", "ENC(x)") // the module lacks decrypt=true
	for _, want := range []string{"clients.\nqueue write q\n", "group staff\nmember ann\nqueue read q\n", "allow_anonymous: true"} {
		if got := r.Files["acl"] + r.Files[ConfigFile]; !strings.Contains(got, want) {
			t.Errorf("missing %q in:\n%s", want, got)
		}
	}
	for _, modules := range []string{"", guest + files, files + files, files + "x.LDAP required;", files + "x.LDAP", strings.Replace(files, "sufficient", "required", 1) + guest} {
		if _, err := run(modules); err == nil {
			t.Errorf("converted %q", modules)
		}
	}
}

func FuzzConvert(f *testing.F) {
	text, err := os.ReadFile(filepath.Join("testdata", "convert"))
	if err != nil {
		f.Fatal(err)
	}
	for _, block := range strings.Split(string(text), "\nconvert\n")[1:] {
		input, _, _ := strings.Cut(block, "\n----")
		f.Add(input, "")
	}
	f.Add(`<broker><plugins><jaasAuthenticationPlugin configuration="a"/></plugins></broker>`, `a { b required c="d"; };`)
	f.Fuzz(func(t *testing.T, input, login string) {
		if r, err := convert(t, Options{}, "activemq.xml", input, "login.config", login); err == nil && r.Files[ConfigFile] == "" {
			t.Error("neither a configuration nor an error")
		}
	})
}
