package bridge_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/bridge"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

func TestInvalidSettingsNameTheirKeyAndNoSecret(t *testing.T) {
	type (
		remote = bridge.Remote
		link   = bridge.Link
	)
	urls := func(urls ...string) remote { return remote{URLs: urls} }
	links := func(scheme string, links ...link) remote {
		return remote{URLs: []string{scheme + "://h"}, Links: links}
	}
	for _, c := range []struct {
		remote remote
		want   string // follows "bridge.remotes[0]"; empty if the settings are valid
	}{
		{urls("amqp://h", "amqps://h:1/vhost"), ""},
		{urls("sqs://eu-west-1?endpoint=http://h:9324"), ""},
		{remote{URLs: []string{}}, ".urls: list at least one"},
		{remote{URLs: []string{"mqtt://h"}, Links: []link{}}, ".links: list at least one"},
		{remote{Name: "a.b"}, ".name: invalid name"},
		{urls("stomp://ann:hunter2@h"), ".urls[0]: use amqp://"},
		{urls("amqp://ann:hunter2%zz@h"), ".urls[0]: use amqp://"},
		{urls("amqp://ann:hunter2@h"), ".urls[0]: put the credentials"},
		{urls("sqs://r?endpoint=http://ann:hunter2@h"), ".urls[0]: put the credentials"},
		{urls("sqs://r?endpoint=http://ann:hunter2%40h"), ".urls[0]: use an http://"},
		{urls("sqs://r?endpoint=ftp://ann:hunter2@h"), ".urls[0]: "},
		{urls("amqp://h?password=hunter2"), ".urls[0]: the only query parameter"},
		{urls("amqp://h", "mqtt://h"), ".urls[1]: all URLs"},
		{urls("mqtt://h/path"), ".urls[0]: only an AMQP URL"},
		{urls("sqs://a", "sqs://b"), ".urls: an SQS remote has only one"},
		{remote{URLs: []string{"amqp://h"}, CAFile: "ca"}, ".urls[0]: ca_file and cert_file need amqps://"},
		{remote{URLs: []string{"amqp://h"}, LocalCleanSession: true}, ".local_clean_session: only an MQTT remote"},
		{remote{URLs: []string{"amqp://h"}, KeepAlive: time.Minute}, ".keep_alive: only an MQTT remote"},
		{remote{URLs: []string{"mqtt://h"}, KeepAlive: time.Millisecond}, ".keep_alive: invalid interval"},
		{remote{CertFile: "c"}, ": set both cert_file and key_file"},
		{remote{Password: "hunter2"}, ".user: a password needs a user"},
		{links("amqp", link{Name: "a b", Queue: "q"}), ".links[0].name: invalid name"},
		{links("amqp", link{Name: "a", Queue: "q"}, link{Name: "a", Queue: "r"}), `.links[1].name: the name "a" is used twice`},
		{links("amqp", link{Queue: ">", Exclude: []string{"a", "b.#"}}), ".links[0].exclude[1]: use * instead of +"},
		{links("amqp", link{Queue: "q", Exclude: []string{"a"}}), ".links[0].exclude[0]: only a link whose queue is a pattern"},
		{links("amqp", link{Topic: "#", Direction: "out", Exclude: []string{"a/#/b"}}), ".links[0].exclude[0]: "},
		{links("amqp", link{Name: "a", Queue: ">", Direction: "out", Exclude: []string{"b.>"}}, link{Name: "b", Queue: "b.c", Direction: "in"}), ""},
		{links("amqp", link{}), ".links[0]: set either queue or topic"},
		{links("amqp", link{Queue: "q", Topic: "t"}), ".links[0]: set either queue or topic"},
		{links("amqp", link{Queue: "a.>.b"}), ".links[0].queue: "},
		{links("amqp", link{Queue: "a\n"}), ".links[0].queue: invalid queue name"},
		{links("mqtt", link{Queue: "q"}), ".links[0].queue: an MQTT remote has only topics"},
		{links("amqp", link{Direction: "in", Queue: "a.>", Address: "x"}), ".links[0].address: the address of an incoming pattern"},
		{links("amqp", link{Queue: "q", Address: "{name}{name}"}), ".links[0].address: {name} may appear only once"},
		{links("mqtt", link{Topic: "a/#/b"}), ".links[0].topic: "},
		{links("mqtt", link{Topic: "$SYS/#"}), ".links[0].topic: system topics"},
		{links("sqs", link{Topic: "t"}), ".links[0].topic: an SQS remote has only queues"},
		{links("amqp", link{Direction: "in", Topic: "t"}), ".links[0].direction: topics cross AMQP only outward"},
		{links("mqtt", link{Topic: "t", Address: "{name}/x"}), ".links[0].address: an MQTT address must be a prefix"},
		{links("mqtt", link{Topic: "t", Address: "+/{name}"}), ".links[0].address: an MQTT address must be a prefix"},
		{links("amqp", link{Queue: "q", Selector: "a ="}), ".links[0].selector: "},
		{links("sqs", link{Queue: "q", Selector: "a = 1"}), ".links[0].selector: only a queue link over AMQP"},
		{links("amqp", link{Queue: "q", Address: "r", OnDemand: true}), ".links[0].on_demand: an outgoing link"},
		{links("amqp", link{Direction: "in", Queue: "q.fifo", OnDemand: true}), ".links[0].on_demand: a FIFO queue"},
		{links("amqp", link{Queue: "q", Relay: true}), ".links[0].relay: only an outgoing topic link"},
		{links("amqp", link{Queue: "a.b"}, link{Direction: "in", Queue: "a.*"}), ".links[1]: messages would circle"},
		{links("amqp", link{Queue: "a.b"}, link{Direction: "in", Queue: "b.*"}), ""},
		{links("mqtt", link{Direction: "in", Topic: "a/#"}, link{Direction: "in", Topic: "+/b"}), ".links[1].topic: messages would arrive twice"},
		{links("mqtt", link{Direction: "in", Topic: "#", Address: "a/{name}"}, link{Direction: "in", Topic: "#", Address: "b/{name}"}), ""},
	} {
		err := (&bridge.Config{Site: "s", Remotes: []remote{c.remote}}).Validate()
		if (err == nil) != (c.want == "") || err != nil && (!strings.Contains(err.Error(), "bridge.remotes[0]"+c.want) || strings.Contains(err.Error(), "hunter2")) {
			t.Errorf("%+v: got %v, want %q", c.remote, err, c.want)
		}
	}
	for want, c := range map[string]bridge.Config{
		"bridge.site: invalid name":        {Site: "a/b"},
		"bridge.remotes: set bridge.site":  {Remotes: []remote{{}}},
		"bridge.remotes[1].name: the name": {Site: "s", Remotes: []remote{{Name: "a"}, {Name: "a"}}},
	} {
		if err := c.Validate(); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestInvalidFilesNameTheirKey(t *testing.T) {
	cert, key := certificate(t)
	for want, r := range map[string]bridge.Remote{"ca_file": {CAFile: key}, "cert_file": {CertFile: cert, KeyFile: cert + ".missing"}} {
		p := bridge.New()
		p.Config().(*bridge.Config).Remotes = []bridge.Remote{r}
		if err := p.CheckFiles(); err == nil || !strings.HasPrefix(err.Error(), "bridge.remotes[0]."+want+": ") {
			t.Errorf("got %v, want an error for %s", err, want)
		}
	}
}

// certificate writes a self-signed certificate for the loopback address and the user ann.
func certificate(t *testing.T) (certFile, keyFile string) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	check(t, err)
	template := &x509.Certificate{Subject: pkix.Name{CommonName: "ann"}, NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{{127, 0, 0, 1}}}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	check(t, err)
	private, err := x509.MarshalPKCS8PrivateKey(key)
	certFile, keyFile = filepath.Join(t.TempDir(), "cert"), filepath.Join(t.TempDir(), "key")
	check(t, errors.Join(err, os.WriteFile(certFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), 0o600),
		os.WriteFile(keyFile, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}), 0o600)))
	return certFile, keyFile
}

func TestTLSVerifiesBothSides(t *testing.T) {
	each(t, []route{{"amqp", "out", false}, {"mqtt", "out", true}, {"sqs", "out", false}}, func(t *testing.T, r route) {
		p := newPair(t, r)
		certFile, keyFile := certificate(t)
		cert, err := tls.LoadX509KeyPair(certFile, keyFile)
		check(t, err)
		config := &tls.Config{Certificates: []tls.Certificate{cert}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: x509.NewCertPool()}
		config.ClientCAs.AddCert(cert.Leaf)
		ln, err := tls.Listen("tcp", "127.0.0.1:0", config)
		check(t, err)
		ln = frontends.NewListener(ln, frontends.Limits{CertificateLogin: r.protocol != "sqs"}, nil)
		p.far = newSite(t, "target") // without the plain listener
		p.far.host, p.target = plugintest.NewHost(logins{}), p.far
		p.target.subscribe("q", "t/#")
		f := p.far.frontend(r.protocol)
		var serving sync.WaitGroup
		serving.Go(func() {
			_ = f.Serve(t.Context(), plugins.BrokerFor(f, p.far.engine), map[string]net.Listener{r.protocol: ln})
		})
		t.Cleanup(func() { ln.Close(); serving.Wait() })

		p.settings.CertFile, p.settings.KeyFile = certFile, keyFile
		state := bridge.StateBlocked
		p.settings.URLs[0] = "sqs://us-east-1?endpoint=https://" + ln.Addr().String()
		if r.protocol != "sqs" {
			state, p.settings.URLs[0], p.settings.User, p.settings.Password = bridge.StateDisconnected, r.protocol+"s://"+ln.Addr().String(), "", ""
		}
		p.start()
		p.source.send(p.from, texts("m")...)
		p.local.awaitState(state, "unknown authority")
		p.local.stop()
		p.settings.CAFile = certFile
		p.start()
		p.target.expect("q", "m")
	})
}

func TestURLsAreTriedInTurn(t *testing.T) {
	each(t, routes("amqp_in", "mqtt_out"), func(t *testing.T, r route) {
		p := newPair(t, r)
		closes := serve(t, func(net.Conn) {})
		confirmsNothing := serve(t, func(c net.Conn) { greet(c, r.protocol, 1) })
		p.settings.URLs = []string{r.protocol + "://" + closes, r.protocol + "://" + confirmsNothing, p.settings.URLs[0]}
		p.start()
		p.source.send(p.from, texts("m")...)
		p.target.expect("q", "m")
		if s := p.local.links()[0]; s.URL != p.settings.URLs[2] || !strings.Contains(s.LastError, confirmsNothing) {
			t.Errorf("status = %+v", s)
		}
	})
}

func TestLogNamesLeftoverQueuesAndNoPassword(t *testing.T) {
	p := newPair(t, route{"amqp", "out", true})
	p.start()
	p.local.stop()
	var log strings.Builder
	p.local.host.Logger = slog.New(slog.NewTextHandler(&log, nil))
	p.settings.Links[0].Name, p.settings.Password = "renamed", "hunter2"
	p.local.connect(p.settings)
	p.local.awaitState(bridge.StateDisconnected, "login")
	p.local.stop()
	if text := log.String(); !strings.Contains(text, "queue=bridge.target.l0") || !strings.Contains(text, "refused the login") || strings.Contains(text, "hunter2") {
		t.Errorf("log = %s", text)
	}
}
