package differential

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"
	"github.com/eclipse/paho.golang/packets"
	"github.com/prometheus/procfs"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/servers"
)

// Both brokers run the same files, one after the other, so the ports are fixed. They are below the range that Linux
// assigns to outgoing connections.
const (
	defaultPort = 1883
	plainPort   = 21883
	secondPort  = 21884
	tlsPort     = 28883
	wsPort      = 29001
	wssPort     = 29002
)

// secretHash was written by mosquitto_passwd for the password "secret".
const secretHash = "$7$101$ZkTpjJMJgsf9BbKO$7NM44viIhzx4hbeOAISuck9FMGp6cZRoFS5PSpwyBCXkOtzozGqPSAUh/2HsLU3HDL/1cd8G7X1Ql7+ZO1AfIw=="

// commonDirectives is part of every setup. "user root" stops Mosquitto from dropping the privileges that it needs to read
// the files, and set_tcp_nodelay avoids a delay after each packet.
const commonDirectives = "user root; set_tcp_nodelay true"

// lines converts directives that are separated by semicolons to the text of a file.
func lines(directives string) string { return strings.ReplaceAll(directives, "; ", "\n") + "\n" }

// A site is a working directory with mosquitto.conf and the files that it names. The file "cert" is both the server's
// certificate and the CA.
type site struct {
	t   *testing.T
	dir string
	key *ecdsa.PrivateKey // of all certificates
	ca  *x509.Certificate
}

func newSite(t *testing.T, files map[string]string) *site {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	s := &site{t: t, dir: t.TempDir(), key: key}
	s.must(err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "CA"}, NotAfter: time.Now().Add(time.Hour),
		NotBefore: time.Now().Add(-time.Hour), DNSNames: []string{"localhost"}, IsCA: true, BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign | x509.KeyUsageDigitalSignature,
	}
	s.ca, err = x509.ParseCertificate(s.sign(template, template))
	s.must(err)
	private, err := x509.MarshalPKCS8PrivateKey(key)
	s.must(err)
	s.write("cert", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.ca.Raw})))
	s.write("key", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})))
	for name, text := range files {
		s.write(name, text)
	}
	return s
}

func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *site) sign(template, issuer *x509.Certificate) []byte {
	der, err := x509.CreateCertificate(rand.Reader, template, issuer, s.key.Public(), s.key)
	s.must(err)
	return der
}

func (s *site) write(name, text string) {
	path := filepath.Join(s.dir, name)
	s.must(os.MkdirAll(filepath.Dir(path), 0o700))
	s.must(os.WriteFile(path, []byte(text), 0o600))
}

// start runs a command in the site's directory, and waits until it is ready. If the command exits instead, start
// returns an error with its output.
func (s *site) start(ready func(*harness.Node) bool, command ...string) (*harness.Node, error) {
	n := harness.SpawnWith(s.t, func(cmd *exec.Cmd) error {
		cmd.Dir = s.dir
		cmd.Env = append(os.Environ(), "HOME="+s.dir)
		return cmd.Start()
	}, command)
	var exit error
	s.must(harness.Eventually(harness.StartTimeout, func() (bool, error) {
		select {
		case <-n.Exited:
			exit = fmt.Errorf("%w\n%s", n.Err, n.Log)
			return true, nil
		default:
			return ready(n), nil
		}
	}))
	return n, exit
}

func (s *site) tryMosquitto() (*harness.Node, error) {
	program := harness.Program(s.t, "LEASEMQ_MOSQUITTO", servers.DebianMosquitto)
	running := func(n *harness.Node) bool { return strings.Contains(n.Log.String(), " running\n") }
	return s.start(running, program, "-c", "mosquitto.conf")
}

func (s *site) startMosquitto() *harness.Node {
	n, err := s.tryMosquitto()
	s.must(err)
	return n
}

// startLeaseMQ imports mosquitto.conf, or converts it and runs the result. It returns an error if LeaseMQ refuses the
// file, and fails the test unless the admin API is locked and on loopback.
func (s *site) startLeaseMQ(convert bool) (*harness.Node, error) {
	program := os.Getenv(harness.BrokerVariable)
	source := []string{"--import", "mosquitto.conf"}
	if convert {
		var report strings.Builder
		out := s.t.TempDir()
		cmd := exec.Command(program, "config", "convert", "--from", "mosquitto", "--out", out, "mosquitto.conf")
		cmd.Dir = s.dir
		cmd.Stderr = &report
		yaml, err := cmd.Output()
		if err != nil {
			return nil, fmt.Errorf("%w\n%s", err, &report)
		}
		s.write("broker.yaml", string(yaml))
		source = []string{"--config", "broker.yaml"}
	}
	ports := filepath.Join(s.t.TempDir(), "ports.json")
	listening := func(*harness.Node) bool {
		_, err := os.Stat(ports)
		return err == nil
	}
	command := append([]string{program, "--admin-listen", ":0", "--ports-file", ports}, source...)
	n, err := s.start(listening, command...)
	if err != nil {
		return nil, err
	}
	n.AwaitListeners(ports)
	if !strings.HasPrefix(n.Admin, "127.0.0.1:") {
		s.t.Errorf("the admin API listens on %s", n.Admin)
	}
	status, _, err := harness.Get(s.t, "http://"+n.Admin+"/api/v1/topics/retained")
	if status != http.StatusUnauthorized {
		s.t.Errorf("admin API without a token: got status %d, error %v; want 401", status, err)
	}
	return n, nil
}

// openAddresses returns the addresses at which a broker accepts connections, other than its admin API. 127.0.0.2 and
// "::" represent the machine's other IPv4 and IPv6 addresses.
func (s *site) openAddresses(n *harness.Node) (addresses []string) {
	const listenState = 10
	fs, err := procfs.NewDefaultFS()
	s.must(err)
	process, err := fs.Proc(n.PID())
	s.must(err)
	descriptors, err := process.FileDescriptorTargets()
	s.must(err)
	//lint:ignore SA1019 its replacement needs another module
	ipv4, err := fs.NetTCP()
	s.must(err)
	//lint:ignore SA1019 its replacement needs another module
	ipv6, err := fs.NetTCP6()
	s.must(err)
	for _, socket := range append(ipv4, ipv6...) {
		if socket.St != listenState || !slices.Contains(descriptors, fmt.Sprintf("socket:[%d]", socket.Inode)) {
			continue
		}
		port := fmt.Sprint(socket.LocalPort)
		hosts := []string{socket.LocalAddr.String()}
		switch hosts[0] {
		case "0.0.0.0":
			hosts = []string{"127.0.0.1", "127.0.0.2"}
		case "::":
			hosts = []string{"::", "::1"}
			if conn, err := net.Dial("tcp", "127.0.0.2:"+port); err == nil { // the socket may accept IPv4 too
				conn.Close()
				hosts = append(hosts, "127.0.0.1", "127.0.0.2")
			}
		}
		for _, host := range hosts {
			addresses = append(addresses, net.JoinHostPort(host, port))
		}
	}
	slices.Sort(addresses)
	return slices.DeleteFunc(slices.Compact(addresses), func(address string) bool { return address == n.Admin })
}

// empty is a user name or password that a client sends with a length of zero. A client omits "".
const empty = "(empty)"

// A client holds the ID and credentials of an MQTT client.
type client struct {
	host           string // by default 127.0.0.1
	port           int
	id             string
	user, password string
	subject        string // of the client certificate, such as "/CN=a"; empty for none
	selfSigned     bool
	serial         int64             // of the client certificate; by default 2
	issuer         *x509.Certificate // by default the site's CA
	sendsIssuer    bool
	point          string // the URL of the certificate's revocation list
}

// connect returns nil unless the broker admits the client.
func (s *site) connect(c client, will *harness.Publication) *harness.MQTTClient {
	if c.host == "" {
		c.host = "127.0.0.1"
	}
	tcp, err := net.Dial("tcp", net.JoinHostPort(c.host, strconv.Itoa(c.port)))
	if err != nil {
		return nil
	}
	_ = tcp.(*net.TCPConn).SetLinger(0) // sockets in TIME_WAIT would slow down openAddresses
	s.t.Cleanup(func() { tcp.Close() })
	conn := tcp
	if c.port == tlsPort || c.port == wssPort {
		conn = tls.Client(tcp, s.tlsConfig(c))
	}
	if c.port == wsPort || c.port == wssPort {
		if conn, err = upgrade(s.t.Context(), conn); err != nil {
			return nil
		}
	}
	session := harness.MQTTSession{ID: c.id, CleanStart: true, User: c.user, Password: c.password, Will: will}
	session.Edit = func(p *packets.Connect) {
		p.Username = strings.TrimPrefix(c.user, empty)
		p.Password = []byte(strings.TrimPrefix(c.password, empty))
	}
	connection, err := harness.ConnectMQTT(conn, session)
	if os.IsTimeout(err) {
		s.t.Fatalf("%+v: %v", c, err)
	}
	return connection
}

func (s *site) tlsConfig(c client) *tls.Config {
	config := &tls.Config{ServerName: "localhost", RootCAs: x509.NewCertPool()}
	config.RootCAs.AddCert(s.ca)
	if c.subject == "" {
		return config
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(cmp.Or(max(c.serial, 0), 2)), NotBefore: s.ca.NotBefore, NotAfter: s.ca.NotAfter}
	template.CRLDistributionPoints = strings.Fields(c.point)
	template.Subject.Organization = []string{"x"}
	for _, name := range strings.Split(c.subject, "/CN=")[1:] {
		commonName := pkix.AttributeTypeAndValue{Type: []int{2, 5, 4, 3}, Value: name}
		template.Subject.ExtraNames = append(template.Subject.ExtraNames, commonName)
	}
	issuer := cmp.Or(c.issuer, s.ca)
	if c.selfSigned {
		issuer = template
	}
	certificate := &tls.Certificate{Certificate: [][]byte{s.sign(template, issuer)}, PrivateKey: s.key}
	if c.serial < 0 {
		certificate.Certificate[0] = s.withSerial(certificate.Certificate[0], int8(c.serial))
	}
	if c.sendsIssuer {
		certificate.Certificate = append(certificate.Certificate, issuer.Raw)
	}
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return certificate, nil }
	return config
}

// upgrade opens a WebSocket on conn, as a page of another site would.
func upgrade(ctx context.Context, conn net.Conn) (net.Conn, error) {
	dial := func(context.Context, string, string) (net.Conn, error) { return conn, nil }
	ws, _, err := websocket.Dial(ctx, "ws://broker.example.org/mqtt", &websocket.DialOptions{
		HTTPClient:   &http.Client{Transport: &http.Transport{DialContext: dial}, Timeout: harness.MQTTTimeout},
		HTTPHeader:   http.Header{"Origin": {"https://app.example.org"}},
		Subprotocols: []string{"mqtt"},
	})
	if err != nil {
		return nil, err
	}
	return noEmptyFrames{websocket.NetConn(ctx, ws, websocket.MessageBinary)}, nil
}

// noEmptyFrames drops empty writes, because Mosquitto 2.1 misreads an empty WebSocket frame.
type noEmptyFrames struct{ net.Conn }

func (c noEmptyFrames) Write(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	return c.Conn.Write(p)
}
