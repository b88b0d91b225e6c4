package ledger

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/valyala/fasthttp"
	"golang.org/x/crypto/bcrypt"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cmd/cli"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/configs/elasticmq"
	"github.com/leasemq/broker/node/pluginhost"
)

// cliVariable makes the test binary act as the broker command.
const cliVariable = "LEASEMQ_LEDGER_CLI"

func TestMain(m *testing.M) {
	if os.Getenv(cliVariable) != "" {
		cli.Main(broker.Standard()...)
	}
	_ = new(fasthttp.ResponseHeader).Header() // starts a goroutine that never ends, and so must not start on fake time
	m.Run()
}

func runCLI(args ...string) error {
	cmd := exec.Command(os.Args[0], args...)
	cmd.Env = append(os.Environ(), cliVariable+"=1")
	if out, err := cmd.CombinedOutput(); err != nil {
		return errors.Join(err, errors.New(string(out)))
	}
	return nil
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// credentials are empty with the default settings.
type credentials struct {
	user, password, adminPassword, awsSecret string
	tls                                      *tls.Config
}

// writeDefaults only turns on the protocols that are off by default.
func writeDefaults(t *testing.T, dir string) credentials {
	writeFile(t, dir, "broker.yaml", "openwire: {listen: ':61616'}\namqp: {listen: ':5672'}\n")
	return credentials{}
}

// runInit runs "broker init", and adds the access key "team", which may read topics but not write to them.
func runInit(t *testing.T, dir string) credentials {
	check(t, runCLI("init", dir))
	const keys = "  access_keys:\n"
	team := keys + "    - id: team\n      secret_file: " + filepath.Join(dir, "sqs-secret") + "\n"
	writeFile(t, dir, "broker.yaml", strings.Replace(readFile(t, dir, "broker.yaml"), keys, team, 1))
	writeFile(t, dir, "acl", readFile(t, dir, "acl")+"user team\ntopic read sns/#\nqueue all team-*\n")
	exports := readFile(t, dir, "app.env") + readFile(t, dir, "admin.env")
	value := func(name string) string { return regexp.MustCompile(name + "=(.*)").FindStringSubmatch(exports)[1] }
	var users string // the same passwords with cheaper hashes, because every restart verifies them again
	for _, user := range []string{"admin", "app"} {
		hash, err := bcrypt.GenerateFromPassword([]byte(value(strings.ToUpper(user)+"_PASSWORD")), bcrypt.MinCost)
		check(t, err)
		users += user + ":" + string(hash) + "\n"
	}
	writeFile(t, dir, "users", users)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(readFile(t, dir, "ca.pem")))
	return credentials{
		user: value("APP_USER"), password: value("APP_PASSWORD"), adminPassword: value("ADMIN_PASSWORD"), awsSecret: value("SECRET_ACCESS_KEY"),
		tls: &tls.Config{RootCAs: roots, ServerName: "localhost"},
	}
}

// loadConfig adds the settings that create queues to the configuration in dir.
func loadConfig(t *testing.T, dir string) configs.Config {
	sections := pluginhost.Sections(broker.Standard())
	imported, err := configs.Load(configs.Sources{Import: elasticmq.Importer(writeFile(t, dir, "elasticmq.conf", "queues { imported {} }"), nil)}, sections...)
	check(t, err)
	file := writeFile(t, dir, "broker.yaml", readFile(t, dir, "broker.yaml")+declarations)
	loaded, err := configs.Load(configs.Sources{File: file, Set: []string{"sqs.auto_create=messages"}}, sections...)
	check(t, err)
	loaded.Config.Queues = append(loaded.Config.Queues, imported.Config.Queues...)
	return loaded.Config
}

func readFile(t *testing.T, dir, name string) string {
	b, err := os.ReadFile(filepath.Join(dir, name))
	check(t, err)
	return string(b)
}

func writeFile(t *testing.T, dir, name, text string) (path string) {
	path = filepath.Join(dir, name)
	check(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// cliProxy connects the broker command, which needs a real socket, to a node on fake time. Create it outside synctest.Test.
type cliProxy struct {
	commands  chan []string
	results   chan error
	requests  chan *http.Request
	responses chan []byte
}

func newCLIProxy(t *testing.T) *cliProxy {
	p := &cliProxy{make(chan []string), make(chan error, 1), make(chan *http.Request), make(chan []byte)}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		p.requests <- r
		_, _ = w.Write(<-p.responses) // the command reports a failure
	}))
	go func() {
		for args := range p.commands {
			p.results <- runCLI(append(args, "--admin", server.URL)...)
		}
	}()
	t.Cleanup(func() {
		close(p.commands)
		close(p.responses)
		server.Close()
	})
	return p
}

// run runs a command whose requests must all succeed.
func (p *cliProxy) run(s *site, args ...string) {
	p.commands <- args
	for {
		select {
		case err := <-p.results:
			check(s.t, err)
			return
		case r := <-p.requests:
			body, err := io.ReadAll(r.Body)
			check(s.t, err)
			p.responses <- s.admin(r.Method, r.RequestURI, string(body))
		}
	}
}
