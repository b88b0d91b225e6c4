package node_test

import (
	"bytes"
	"context"
	"crypto"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math/big"
	"net"
	"net/http"
	"net/http/cookiejar"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/internal/testing/tier"
)

// crl returns a revocation list that is valid from a minute ago for an hour.
func (a *authority) crl(t *testing.T, serials ...int64) []byte {
	return a.crlFrom(t, time.Now().Add(-time.Minute), nil, serials...)
}

func (a *authority) crlFrom(t *testing.T, from time.Time, extensions []pkix.Extension, serials ...int64) []byte {
	list := &x509.RevocationList{
		Number: big.NewInt(1), ThisUpdate: from, NextUpdate: from.Add(time.Hour), ExtraExtensions: extensions,
	}
	for _, serial := range serials {
		entry := x509.RevocationListEntry{SerialNumber: big.NewInt(serial), RevocationTime: from}
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries, entry)
	}
	der, err := x509.CreateRevocationList(rand.Reader, list, a.cert, a.key)
	noError(t, err)
	return pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der})
}

// version1CRL is like crl, in the format that "openssl ca" writes without a crlnumber file.
func (a *authority) version1CRL(t *testing.T, serial int64) []byte {
	ecdsaWithSHA256 := pkix.AlgorithmIdentifier{Algorithm: asn1.ObjectIdentifier{1, 2, 840, 10045, 4, 3, 2}}
	from := time.Now().Add(-time.Minute).UTC()
	content, err := asn1.Marshal(struct {
		Algorithm pkix.AlgorithmIdentifier
		Issuer    pkix.RDNSequence
		From      time.Time
		Revoked   []pkix.RevokedCertificate
	}{ecdsaWithSHA256, a.cert.Subject.ToRDNSequence(), from, []pkix.RevokedCertificate{{SerialNumber: big.NewInt(serial), RevocationTime: from}}})
	noError(t, err)
	signature, err := crypto.SignMessage(a.key, rand.Reader, content, crypto.SHA256)
	noError(t, err)
	der, err := asn1.Marshal([]any{asn1.RawValue{FullBytes: content}, ecdsaWithSHA256, asn1.BitString{Bytes: signature, BitLength: 8 * len(signature)}})
	noError(t, err)
	return pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der})
}

func (a *authority) intermediate(t *testing.T, name string, serial int64) *authority {
	child := newAuthority(t, name)
	child.cert.SerialNumber = big.NewInt(serial)
	der, err := x509.CreateCertificate(rand.Reader, child.cert, a.cert, child.key.Public(), a.key)
	noError(t, err)
	child.cert, err = x509.ParseCertificate(der)
	noError(t, err)
	return child
}

// clientConfig returns the TLS settings of a client with a new certificate and its own session cache.
func (a *authority) clientConfig(t *testing.T, name string, serial int64) *tls.Config {
	pair, err := tls.X509KeyPair(a.issueTo(t, name, serial))
	noError(t, err)
	return &tls.Config{
		InsecureSkipVerify: true, ClientSessionCache: tls.NewLRUClientSessionCache(1),
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil },
	}
}

// replaceFile never lets the file watcher see a part of the contents.
func replaceFile(t *testing.T, path string, parts ...[]byte) string {
	noError(t, os.WriteFile(path+".new", bytes.Join(parts, nil), 0o600))
	noError(t, os.Rename(path+".new", path))
	return path
}

// withCRL opens every TLS listener, with the given client CAs and lists. It returns the path of the lists.
func withCRL(t *testing.T, settings configs.Listener, cas []byte, lists ...[]byte) (broker.Option, string) {
	dir := t.TempDir()
	files := tlsFiles(t, newAuthority(t, "server"), 1)
	settings.ClientCAFile = replaceFile(t, filepath.Join(dir, "ca"), cas)
	settings.ClientCRLFile = replaceFile(t, filepath.Join(dir, "crl"), lists...)
	return broker.Edit(func(c *configs.Config) {
		c.TLS = files
		c.Frontends = []string{"mqtt", "stomp", "openwire", "amqp", "sqs"}
		c.Admin.Roles.Admin = []string{"cert:dev"}
		c.Admin.Tokens = []configs.AdminToken{{Name: "t", Role: "admin", Secret: crlAdminToken}}
		c.Listeners = map[string]configs.Listener{}
		loaded := configs.Loaded{Config: *c}
		for name := range tlsProtocols {
			noError(t, loaded.Set(strings.Replace(name, "_", ".", 1)+"_listen", "127.0.0.1:0", "test"))
			loaded.Config.Listeners[name] = settings
		}
		*c = loaded.Config
		admin := settings
		admin.Identity = ""
		c.Listeners["admin_tls"] = admin
	}), settings.ClientCRLFile
}

const crlAdminToken = "0123456789abcdef"

// A step sends a request, and returns an error unless the expected response arrives.
type step func(net.Conn) error

func say(request, want string) step {
	return func(c net.Conn) error {
		_, err := io.WriteString(c, request)
		for got, b := "", make([]byte, 1); err == nil && !strings.HasSuffix(got, want); got += string(b) {
			_, err = io.ReadFull(c, b)
		}
		return err
	}
}

var (
	mqttSteps  = [2]step{say("\x10\x0c\x00\x04MQTT\x04\x02\x00\x00\x00\x00", "\x20\x02\x00\x00"), say("\xc0\x00", "\xd0\x00")}
	stompSteps = [2]step{say("CONNECT\naccept-version:1.2\n\n\x00", "CONNECTED"), say("BEGIN\ntransaction:t\nreceipt:r\n\n\x00", "RECEIPT")}
	sqsStep    = say("GET /?Action=ListQueues HTTP/1.1\r\nHost: localhost\r\n\r\n", "</ListQueuesResponse>")
	adminStep  = say("GET /api/v1/login HTTP/1.1\r\nHost: localhost\r\n\r\n", "cert:dev")
)

// tlsProtocols has a login for each TLS listener, and a request that shows that the connection still works.
var tlsProtocols = map[string][2]step{
	"mqtt_tls": mqttSteps, "mqtt_ws_tls": mqttSteps, "stomp_tls": stompSteps, "stomp_ws_tls": stompSteps,
	"sqs_tls": {sqsStep, sqsStep}, "admin_tls": {adminStep, adminStep},
	"amqp_tls": { // open, and then close
		say("AMQP\x00\x01\x00\x00\x00\x00\x00\x11\x02\x00\x00\x00\x00\x53\x10\xc0\x04\x01\xa1\x01c", "\x00\x53\x10"),
		say("\x00\x00\x00\x0c\x02\x00\x00\x00\x00\x53\x18\x45", "\x00\x53\x18"),
	},
	"openwire_tls": {
		func(c net.Conn) error {
			_, err := openwiretest.Connect(c, wire.ConnectionInfo{ConnectionID: wire.ConnectionID(rand.Text()), ClientID: rand.Text()})
			return err
		},
		func(c net.Conn) error {
			request, _ := wire.Append(nil, &wire.KeepAliveInfo{Header: wire.Header{ResponseRequired: true}}, wire.MaxVersion)
			return say(string(request), string(rune(wire.TypeKeepAliveInfo)))(c)
		},
	},
}

// logInOverTLS connects to a listener, and logs in.
func logInOverTLS(t *testing.T, n *broker.Node, listener string, config *tls.Config) (c net.Conn, resumed bool, err error) {
	secure, err := tls.Dial("tcp", n.Addr(listener), config)
	if err != nil {
		return nil, false, err
	}
	t.Cleanup(func() { _ = secure.Close() })
	c = secure
	if path, ok := map[string]string{"mqtt_ws_tls": "/mqtt", "stomp_ws_tls": "/ws"}[listener]; ok {
		dial := func(context.Context, string, string) (net.Conn, error) { return secure, nil }
		ws, _, err := websocket.Dial(t.Context(), "ws://localhost"+path, &websocket.DialOptions{
			HTTPClient: &http.Client{Transport: &http.Transport{DialContext: dial}}, Subprotocols: []string{"mqtt", "v12.stomp"},
		})
		if err != nil {
			return nil, false, err
		}
		c = websocket.NetConn(t.Context(), ws, websocket.MessageBinary)
	}
	_ = secure.SetDeadline(time.Now().Add(20 * time.Second))
	return c, secure.ConnectionState().DidResume, tlsProtocols[listener][0](c)
}

func wantClosed(t *testing.T, what string, c net.Conn) {
	t.Helper()
	_ = c.SetDeadline(time.Now().Add(5 * time.Second)) // shorter than any idle timeout
	start := time.Now()
	_, _ = io.Copy(io.Discard, c)
	if time.Since(start) > 4*time.Second {
		t.Errorf("%s: the connection of a revoked client is still open", what)
	}
}

// checkRevocation connects a device and a bystander to each listener, and has revoke revoke the serial number 2.
func checkRevocation(t *testing.T, n *broker.Node, ca *authority, version uint16, revoke func()) {
	devices := map[string]*tls.Config{}
	revoked := map[string]net.Conn{}
	bystanders := map[string]net.Conn{}
	for listener := range tlsProtocols {
		devices[listener] = ca.clientConfig(t, "dev", 2)
		devices[listener].MaxVersion = version
		first, _, err := logInOverTLS(t, n, listener, devices[listener])
		if err != nil {
			t.Fatalf("%s: %v", listener, err)
		}
		_ = first.Close()
		var resumed bool
		revoked[listener], resumed, err = logInOverTLS(t, n, listener, devices[listener])
		if err != nil || !resumed && !strings.HasPrefix(listener, "stomp") { // STOMP listeners send no tickets
			t.Fatalf("%s: resumed = %t, error %v", listener, resumed, err)
		}
		bystanders[listener], _, err = logInOverTLS(t, n, listener, ca.clientConfig(t, "dev", 3))
		noError(t, err)
	}
	revoke()
	for listener, steps := range tlsProtocols {
		wantClosed(t, listener, revoked[listener])
		for _, attempt := range []string{"resume", "connect"} {
			if _, _, err := logInOverTLS(t, n, listener, devices[listener]); err == nil {
				t.Errorf("%s: a revoked client can %s", listener, attempt)
			}
			devices[listener].ClientSessionCache = nil
		}
		_ = bystanders[listener].SetDeadline(time.Now().Add(10 * time.Second))
		if err := steps[1](bystanders[listener]); err != nil {
			t.Errorf("%s: the bystander was disconnected: %v", listener, err)
		}
	}
}

func TestRevokedCertificateLosesEveryListener(t *testing.T) {
	for _, settings := range []configs.Listener{
		{Identity: "certificate"}, {Identity: "password"}, {Identity: "password", ClientCert: "optional"},
	} {
		for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
			t.Run(fmt.Sprint(settings.Identity, settings.ClientCert, "/", tls.VersionName(version)), func(t *testing.T) {
				ca := newAuthority(t, "devices")
				option, path := withCRL(t, settings, ca.pem(), ca.crl(t))
				n := run(t, option)
				checkRevocation(t, n, ca, version, func() {
					replaceFile(t, path, ca.crl(t, 2))
					noError(t, n.Reload(n.Config()))
				})
				_, _, err := logInOverTLS(t, n, "mqtt_tls", &tls.Config{InsecureSkipVerify: true})
				if optional := settings.ClientCert == "optional"; (err == nil) != optional {
					t.Errorf("a client without a certificate got error %v", err)
				}
			})
		}
	}
}

func TestRevokedCertificateLosesItsRelayedConnections(t *testing.T) {
	tier.Integration(t)
	ca := newAuthority(t, "devices")
	option, path := withCRL(t, configs.Listener{Identity: "certificate"}, ca.pem(), ca.crl(t))
	c := startSteadyCluster(t, option, option, option)
	standby := c.nodes[1-c.primary()]
	eventually(t, "the standby relays", func() bool {
		_, _, mqttErr := logInOverTLS(t, standby, "mqtt_tls", ca.clientConfig(t, "dev", 3))
		_, _, adminErr := logInOverTLS(t, standby, "admin_tls", ca.clientConfig(t, "dev", 3))
		return mqttErr == nil && adminErr == nil
	})
	checkRevocation(t, standby, ca, tls.VersionTLS13, func() { replaceFile(t, path, ca.crl(t, 2)) })
}

func TestRevocationEndsConsoleSessionsAndStreams(t *testing.T) {
	ca := newAuthority(t, "devices")
	option, path := withCRL(t, configs.Listener{Identity: "certificate", ClientCert: "optional"}, ca.pem(), ca.crl(t))
	n := run(t, option)
	base := "https://" + n.Addr("admin_tls") + "/api/v1"
	// moveSession logs in with a certificate, and returns a client that has only the cookie.
	moveSession := func(serial int64) *http.Client {
		jar, _ := cookiejar.New(nil)
		client := &http.Client{Jar: jar, Transport: &http.Transport{TLSClientConfig: ca.clientConfig(t, "dev", serial)}}
		res, err := client.Post(base+"/login", "application/json", strings.NewReader(`{"password":"`+crlAdminToken+`"}`))
		noError(t, err)
		noError(t, res.Body.Close())
		client.CloseIdleConnections()
		anonymous := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}
		return &http.Client{Jar: jar, Transport: anonymous, Timeout: 20 * time.Second}
	}
	watch := func(client *http.Client, want int) io.Reader {
		t.Helper()
		res, err := client.Get(base + "/topics/watch?filter=t")
		noError(t, err)
		t.Cleanup(func() { _ = res.Body.Close() })
		if res.StatusCode != want {
			t.Fatalf("got status %d, want %d", res.StatusCode, want)
		}
		return res.Body
	}
	revoked := moveSession(2)
	bystander := moveSession(3)
	direct := &http.Client{Transport: &http.Transport{TLSClientConfig: ca.clientConfig(t, "dev", 2)}, Timeout: 20 * time.Second}
	streams := []io.Reader{watch(revoked, http.StatusOK), watch(direct, http.StatusOK)}
	silent, err := tls.Dial("tcp", n.Addr("admin_tls"), ca.clientConfig(t, "dev", 2))
	noError(t, err)
	defer silent.Close()

	replaceFile(t, path, ca.crl(t, 2))
	for i, stream := range streams {
		if _, err := io.Copy(io.Discard, stream); os.IsTimeout(err) {
			t.Errorf("stream %d is still running", i)
		}
	}
	watch(revoked, http.StatusUnauthorized)
	watch(bystander, http.StatusOK)
	if adminStep(silent) == nil {
		t.Error("a client that delayed its first request got a response")
	}
}

func TestRevocationListsOfSeveralCAs(t *testing.T) {
	root := newAuthority(t, "root")
	twin := newAuthority(t, "root") // the same name, with another key
	middle := root.intermediate(t, "middle", 10)
	low := middle.intermediate(t, "low", 11)
	issuers := map[string]*authority{"root": root, "twin": twin, "middle": middle, "low": low}
	cas := slices.Concat(root.pem(), twin.pem(), middle.pem(), low.pem())
	others := slices.Concat(twin.crl(t), middle.crl(t), low.crl(t))
	many := []int64{2}
	for i := range int64(100_000) {
		many = append(many, 1000+i)
	}
	at := func(offset time.Duration, serials ...int64) []byte {
		return root.crlFrom(t, time.Now().Add(offset), nil, serials...)
	}
	for name, c := range map[string]struct {
		lists         [][]byte
		admitted, log string
		warns         bool
	}{
		"nothing revoked":              {[][]byte{root.crl(t), others}, "low middle root twin", "", false},
		"the root's own serial number": {[][]byte{root.crl(t, 1), others}, "low middle root twin", "", false},
		"a long list":                  {[][]byte{root.crl(t, many...), others}, "low middle twin", "is revoked", false},
		"version 1":                    {[][]byte{root.version1CRL(t, 2), others}, "low middle twin", "is revoked", false},
		"two lists of one CA":          {[][]byte{root.crl(t), others, middle.crl(t, 2)}, "low root twin", "is revoked", false},
		"a revoked intermediate":       {[][]byte{root.crl(t, 10), others}, "root twin", "is revoked", false},
		"CAs without a list":           {[][]byte{twin.crl(t), low.crl(t)}, "low twin", "has no revocation list of", false},
		"expired":                      {[][]byte{at(-2 * time.Hour), others}, "low middle twin", "has expired", true},
		"expired, but renewed":         {[][]byte{at(-2 * time.Hour), root.crl(t), others}, "low middle root twin", "", false},
		"expired, with a revoked CA":   {[][]byte{at(-2*time.Hour, 10), others}, "twin", "is revoked", true},
		"not yet valid":                {[][]byte{at(time.Hour), others}, "low middle twin", "not yet valid", true},
		"about to expire":              {[][]byte{at(-50 * time.Minute), others}, "low middle root twin", "", true},
	} {
		t.Run(name, func(t *testing.T) {
			option, _ := withCRL(t, configs.Listener{Identity: "certificate"}, cas, c.lists...)
			log := new(logs)
			n := run(t, option, broker.WithLogger(slog.New(slog.NewTextHandler(log, nil))))
			var admitted []string
			for _, name := range slices.Sorted(maps.Keys(issuers)) {
				if _, _, err := logInOverTLS(t, n, "mqtt_tls", issuers[name].clientConfig(t, "dev", 2)); err == nil {
					admitted = append(admitted, name)
				}
			}
			if got := strings.Join(admitted, " "); got != c.admitted {
				t.Errorf("admitted the clients of %q, want %q", got, c.admitted)
			}
			eventually(t, "the log says "+c.log, func() bool { return strings.Contains(log.String(), c.log) })
			res, err := http.Get("http://:" + crlAdminToken + "@" + n.Addr("admin") + adminapi.GetNode.Path)
			noError(t, err)
			defer res.Body.Close()
			if body, _ := io.ReadAll(res.Body); bytes.Contains(body, []byte("renew the revocation list")) != c.warns {
				t.Errorf("want a warning = %t, got %s", c.warns, body)
			}
		})
	}
}

func TestRevokedIntermediateThatOnlyTheClientSends(t *testing.T) {
	root := newAuthority(t, "root")
	middle := root.intermediate(t, "middle", 10)
	option, _ := withCRL(t, configs.Listener{Identity: "certificate"}, root.pem(), root.crl(t, 10))
	log := new(logs)
	n := run(t, option, broker.WithLogger(slog.New(slog.NewTextHandler(log, nil))))
	config := middle.clientConfig(t, "dev", 2)
	pair, _ := config.GetClientCertificate(nil)
	pair.Certificate = append(pair.Certificate, middle.cert.Raw)
	if _, _, err := logInOverTLS(t, n, "mqtt_tls", config); err == nil {
		t.Error("the client was admitted")
	}
	eventually(t, "the log names the reason", func() bool { return strings.Contains(log.String(), "is revoked") })
}

func TestInvalidRevocationListIsRefused(t *testing.T) {
	ca := newAuthority(t, "devices")
	settings := configs.Listener{Identity: "certificate"}
	option, path := withCRL(t, settings, ca.pem(), ca.crl(t, 2))
	n := run(t, option)
	delta := []pkix.Extension{{Id: asn1.ObjectIdentifier{2, 5, 29, 27}, Critical: true, Value: []byte{2, 1, 1}}}
	for _, c := range []struct {
		want string
		text []byte
	}{
		{"complete revocation lists", nil},
		{"complete revocation lists", ca.pem()},
		{"the PEM block is incomplete", append(ca.crl(t), ca.crl(t, 2)[:100]...)},
		{"malformed", pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: []byte("x")})},
		{"no client CA has signed", newAuthority(t, "devices").crl(t)},
		{"critical extension", ca.crlFrom(t, time.Now(), delta)},
	} {
		invalid, _ := withCRL(t, settings, ca.pem(), c.text)
		wantError(t, startError(t, invalid), c.want)
		replaceFile(t, path, c.text)
		wantError(t, n.Reload(n.Config()), c.want)
		for serial, want := range map[int64]bool{2: false, 3: true} {
			if _, _, err := logInOverTLS(t, n, "mqtt_tls", ca.clientConfig(t, "dev", serial)); (err == nil) != want {
				t.Errorf("%s: serial number %d got error %v after the failed reload", c.want, serial, err)
			}
		}
	}
	noError(t, os.Remove(path))
	wantError(t, startError(t, option), "client_crl_file: open")

	onlyList := configs.Listener{ClientCRLFile: path}
	wantError(t, startError(t, withListenerSettings("sqs", onlyList)), "does not use TLS")
	wantError(t, startError(t, withListeners(tlsFiles(t, ca, 1), "127.0.0.1"), withListenerSettings("sqs_tls", onlyList)),
		"client_crl_file: requires")
}

func TestInvalidListOfAnotherListenerDelaysNoRevocation(t *testing.T) {
	ca := newAuthority(t, "devices")
	option, path := withCRL(t, configs.Listener{Identity: "certificate"}, ca.pem(), ca.crl(t))
	other := replaceFile(t, path+"2", ca.crl(t))
	n := run(t, option, broker.Edit(func(c *configs.Config) {
		settings := c.Listeners["stomp_tls"]
		settings.ClientCRLFile = other
		c.Listeners["stomp_tls"] = settings
	}))
	c, _, err := logInOverTLS(t, n, "mqtt_tls", ca.clientConfig(t, "dev", 2))
	noError(t, err)
	replaceFile(t, other, []byte("invalid\n"))
	replaceFile(t, path, ca.crl(t, 2))
	wantClosed(t, "mqtt_tls", c)
}

func TestListenerWithoutTheListOfItsCAIsReported(t *testing.T) {
	ca := newAuthority(t, "devices")
	option, _ := withCRL(t, configs.Listener{Identity: "certificate"}, ca.pem(), ca.crl(t))
	n := run(t, option, broker.Edit(func(c *configs.Config) {
		settings := c.Listeners["stomp_tls"]
		settings.ClientCRLFile = ""
		c.Listeners["stomp_tls"] = settings
	}))
	res, err := http.Get("http://:" + crlAdminToken + "@" + n.Addr("admin") + adminapi.GetNode.Path)
	noError(t, err)
	defer res.Body.Close()
	body, _ := io.ReadAll(res.Body)
	if bytes.Count(body, []byte("admits revoked")) != 1 || !bytes.Contains(body, []byte("stomp_tls admits revoked")) {
		t.Errorf("got %s, want a warning about stomp_tls only", body)
	}
}

func TestAdminAPIUsesTheFirstCommonName(t *testing.T) {
	ca := newAuthority(t, "devices")
	template := &x509.Certificate{SerialNumber: big.NewInt(2), NotAfter: ca.cert.NotAfter}
	for _, name := range []string{"dev", "ops"} {
		commonName := pkix.AttributeTypeAndValue{Type: asn1.ObjectIdentifier{2, 5, 4, 3}, Value: name}
		template.Subject.ExtraNames = append(template.Subject.ExtraNames, commonName)
	}
	der, err := x509.CreateCertificate(rand.Reader, template, ca.cert, ca.key.Public(), ca.key)
	noError(t, err)
	config := &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: ca.key}}}
	users := filepath.Join(t.TempDir(), "users")
	writeUsers(t, users, "ann", "secret")
	for _, usersFile := range []string{"", users} { // the authenticators, if there are any, get the name too
		option, _ := withCRL(t, configs.Listener{Identity: "certificate"}, ca.pem(), ca.crl(t))
		n := run(t, option, broker.Set("users_file", usersFile), broker.Set("admin.roles.monitor", "cert:ops"))
		if _, _, err := logInOverTLS(t, n, "admin_tls", config); err != nil {
			t.Errorf("with users_file %q, the client is not cert:dev: %v", usersFile, err)
		}
	}
}
