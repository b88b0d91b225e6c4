package cli

import (
	"bytes"
	"crypto"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/big"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/cmd/cli/internal/setup"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins/passwd"
)

// textReader is one way in which a user's text enters the program.
type textReader struct {
	name    string
	text    string // has "ü" in a value, unless it is PEM
	comment string // format of a comment line, or "" if there are none
	// invalid matches the output or error for Windows-1252 in a value. If it is empty, the format allows those bytes.
	invalid string
	read    readFunc
}

// readFunc returns what the program makes of a file.
type readFunc func(t *testing.T, path string) (string, error)

func inUTF16(text string, order binary.AppendByteOrder) string {
	var b []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		b = order.AppendUint16(b, unit)
	}
	return string(b)
}

func TestEveryReaderDecodesText(t *testing.T) {
	for _, r := range textReaders(t) {
		t.Run(r.name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "file")
			read := func(text string) (string, error) {
				saveText(t, path, text)
				return r.read(t, path)
			}
			want, err := read(r.text)
			if err != nil {
				t.Fatal(err)
			}

			crlf := strings.ReplaceAll(r.text, "\n", "\r\n")
			same := map[string]string{
				"a byte order mark": "\ufeff" + r.text,
				"CRLF":              crlf,
				"CR":                strings.ReplaceAll(r.text, "\n", "\r"),
				"UTF-16LE":          inUTF16("\ufeff"+crlf, binary.LittleEndian),
				"UTF-16BE":          inUTF16("\ufeff"+r.text, binary.BigEndian),
			}
			if r.name != "definitions by REST" { // a JSON request is never several files
				same["a mark after the first line, as from cat"] = strings.Replace(r.text, "\n", "\n\ufeff", 1)
			}
			if r.comment != "" {
				same["Windows-1252 in a comment"] = r.text + fmt.Sprintf(r.comment, "Z\xfcrich") + "\n"
			}
			for variant, text := range same {
				if got, err := read(text); got != want || err != nil {
					t.Errorf("with %s: got %q and %v, want %q", variant, got, err, want)
				}
			}

			for _, order := range []binary.AppendByteOrder{binary.LittleEndian, binary.BigEndian} {
				if got, err := read(inUTF16(crlf, order)); err == nil || !strings.Contains(err.Error(), "UTF-") {
					t.Errorf("with unmarked %v UTF-16: got %q and %v, want an error about the encoding", order, got, err)
				}
			}
			if r.invalid != "" {
				got, err := read(strings.NewReplacer("ü", "\xfc", "-----\nM", "-----\n\xfc").Replace(r.text))
				if !regexp.MustCompile(r.invalid).MatchString(fmt.Sprint(got, err)) {
					t.Errorf("with Windows-1252 in a value: got %q and %v, want %q", got, err, r.invalid)
				}
			}
		})
	}
}

func textReaders(t *testing.T) []textReader {
	n, err := broker.Run(t.Context(), broker.WithLogger(slog.New(slog.DiscardHandler)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = n.Close() })
	api := "http://" + n.Addr("admin")
	t.Setenv("BROKER_ADMIN", api)
	succeed(t, "queue create q")
	_, user, err := passwd.Generate("jürgen")
	if err != nil {
		t.Fatal(err)
	}

	const (
		line1       = `(line |:)1:.*UTF-8`
		line2       = `(line |:)2:.*UTF-8`
		definitions = "{\"version\": 1,\n\"permissions\": [{\"name\": \"user:ann\", \"rules\": [\"queue read ü\"]}]}\n"
		messages    = "{\"body\": \"a\"}\n{\"body\": \"ü\"}\n"
		acl         = "user ann\ntopic read ü\n"
		jwks        = "{\"keys\": [{\"kty\": \"OKP\", \"crv\": \"Ed25519\",\n" +
			"\"kid\": \"ü\", \"x\": \"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo\"}]}\n"
		xml = "<broker xmlns=\"http://activemq.apache.org/schema/core\">\n" +
			"<destinations><queue physicalName=\"ü\"/></destinations></broker>\n"
	)
	return append(pemReaders(t), []textReader{
		{"YAML", "queues:\n  q: {tags: {city: Zürich}}\n", "# %s", line2, commandLine("config show -c FILE")},
		{"password_file", "grün\n", "", line1, loadPassword},
		{"_FILE variable", "grün\n", "", line1, loadVariable},
		{"--token-file", "grün\n", "", line1, loadToken},
		{"password on standard input", "grün\n", "", line1, addUser},
		{"users_file", user + "\n", "# %s", `line 1 .*UTF-8`, commandLine("config check --users-file FILE")},
		{"user ls", user + "\n", "# %s", `line 1 .*UTF-8`, commandLine("user ls --users-file FILE")},
		{"user rm", user + "\n" + strings.Replace(user, "j", "b", 1) + "\n", "", "", removeUser},
		{"acl_file", acl, "# %s", line2, commandLine("config check --acl-file FILE")},
		{"acl test", acl, "# %s", line2, commandLine("acl test --acl-file FILE --user ann read topic ü")},
		{"definitions", definitions, "", line2, commandLine("definitions import --dry-run FILE")},
		{"definitions on standard input", definitions, "", line2, commandLine("definitions import --dry-run -")},
		{"definitions by REST", definitions, "", line2, upload(api + "/api/v1/definitions?dry_run=true")},
		{"messages", messages, "", line2, thenReceive(commandLine("queue import q FILE"))},
		{"messages on standard input", messages, "", line2, thenReceive(commandLine("queue import q"))},
		{"messages by REST", messages, "", "invalid UTF-8", thenReceive(upload(api + "/api/v1/queues/q/import"))},
		{"pub --lines", "a\nü\n", "", "", thenReceive(commandLine("pub --lines q"))},
		{"JSON Schema", "{\n\"const\": \"ü\"}\n", "", line2, checkSettings("jsonschema: {rules: [{queue: q, schema_file: FILE}]}")},
		{"JWKS", jwks, "", line2, checkSettings("jwt: {jwks_file: FILE, issuer: a, audience: b}")},
		{"ElasticMQ", "queues {\nq.tags.city = Zürich\n}\n", "# %s", line2, commandLine("config convert FILE")},
		{"Mosquitto", "allow_anonymous true\npersistence_location /ü\n", "# %s", line2, commandLine("config convert FILE --from mosquitto --out DIR")},
		{"ActiveMQ", xml, "<!-- %s -->", line2, convertActiveMQ("")},
		{"properties", "name=ue\n", "# %s", "", convertActiveMQ(`<beans><property-placeholder location="FILE"/>` +
			`<broker><plugins><simpleAuthenticationPlugin><users><authenticationUser username="a" password="${name}"/>` +
			`</users></simpleAuthenticationPlugin></plugins><destinations><queue physicalName="${name}"/></destinations>` +
			`</broker></beans>`)},
	}...)
}

func pemReaders(t *testing.T) []textReader {
	_, root, err := setup.GenerateCA()
	if err != nil {
		t.Fatal(err)
	}
	ca, err := tls.X509KeyPair([]byte(root.Cert), []byte(root.Key))
	if err != nil {
		t.Fatal(err)
	}
	list := &x509.RevocationList{Number: big.NewInt(1), NextUpdate: time.Now().AddDate(1, 0, 0)}
	signer := *ca.Leaf
	signer.KeyUsage |= x509.KeyUsageCRLSign
	der, err := x509.CreateRevocationList(rand.Reader, list, &signer, ca.PrivateKey.(crypto.Signer))
	if err != nil {
		t.Fatal(err)
	}
	crl := string(pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der}))
	pair := string(root.Cert) + string(root.Key)
	clean := filepath.Join(t.TempDir(), "pair.pem")
	saveText(t, clean, pair)

	const damaged = `line \d+: the PEM block|UTF-8`
	check := func(yaml string) readFunc { return checkSettings(strings.ReplaceAll(yaml, "PAIR", clean)) }
	remote := func(files string) readFunc {
		return check("bridge: {site: a, remotes: [{name: b, urls: ['amqps://127.0.0.1:1'], " + files +
			", links: [{name: c, direction: out, queue: q}]}]}")
	}
	const server = "mqtt: {tls_listen: ':0'}\ntls: "
	readers := []textReader{{
		"client_crl_file", crl, "# %s", damaged,
		check(server + "{cert_file: PAIR, key_file: PAIR}\n" +
			"listeners: {mqtt_tls: {identity: certificate, client_ca_file: PAIR, client_crl_file: FILE}}"),
	}}
	for name, read := range map[string]readFunc{
		"tls.cert_file": check(server + "{cert_file: FILE, key_file: PAIR}"),
		"tls.key_file":  check(server + "{cert_file: PAIR, key_file: FILE}"),
		"tls.client_ca_file": check(server + "{cert_file: PAIR, key_file: PAIR, client_ca_file: FILE}\n" +
			"listeners: {mqtt_tls: {identity: certificate}}"),
		"sns.ca_file":      check("sns: {ca_file: FILE}"),
		"otel.ca_file":     check("otel: {endpoint: 'https://127.0.0.1:1', ca_file: FILE}"),
		"otel.cert_file":   check("otel: {endpoint: 'https://127.0.0.1:1', cert_file: FILE, key_file: FILE}"),
		"trigger ca_file":  check("triggers: [{queue: q, url: 'https://127.0.0.1:1', ca_file: FILE}]"),
		"bridge ca_file":   remote("ca_file: FILE"),
		"bridge cert_file": remote("cert_file: FILE, key_file: FILE"),
		"MySQL ssl-ca":     check("cluster: {database_url: 'mysql://u@127.0.0.1:1/d?ssl-ca=FILE'}"),
		"--ca":             commandLine("queue ls -o json none --ca FILE"),
		"--cert":           commandLine("queue ls -o json none --cert FILE"),
	} {
		readers = append(readers, textReader{name, pair, "# %s", damaged, read})
	}
	return readers
}

func saveText(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// commandLine runs a command in which FILE is the file, and DIR is a directory beside it. The file is also standard input.
func commandLine(line string) readFunc {
	return func(t *testing.T, path string) (string, error) {
		in, err := os.Open(path)
		if err != nil {
			t.Fatal(err)
		}
		defer in.Close()
		var out strings.Builder
		args := strings.Fields(strings.NewReplacer("FILE", path, "DIR", path+".d").Replace(line))
		if run(t.Context(), args, command.Streams{In: in, Out: &out, Err: &out}, broker.Standard()...) != 0 {
			return "", errors.New(out.String())
		}
		return out.String(), nil
	}
}

// checkSettings checks a configuration in which FILE is the file.
func checkSettings(yaml string) readFunc {
	return func(t *testing.T, path string) (string, error) {
		saveText(t, path+".yaml", strings.ReplaceAll(yaml, "FILE", path))
		return commandLine("config check FILE")(t, path+".yaml")
	}
}

// convertActiveMQ converts the file or, if it is not empty, the XML in which FILE is the file.
func convertActiveMQ(xml string) readFunc {
	return func(t *testing.T, path string) (string, error) {
		if xml != "" {
			saveText(t, path+".xml", strings.ReplaceAll(xml, "FILE", path))
			path += ".xml"
		}
		defer os.RemoveAll(path + ".d")
		if _, err := commandLine("config convert FILE --from activemq --out DIR")(t, path); err != nil {
			return "", err
		}
		text, err := os.ReadFile(filepath.Join(path+".d", "broker.yaml"))
		return string(text), err
	}
}

func upload(url string) readFunc {
	return func(t *testing.T, path string) (string, error) {
		saved, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		response, err := http.Post(url, "application/json", bytes.NewReader(saved))
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		if response.StatusCode != http.StatusOK || bytes.Contains(body, []byte(`"error"`)) {
			return "", errors.New(string(body))
		}
		return string(body), err
	}
}

// thenReceive returns the bodies of the messages that send adds to the queue q.
func thenReceive(send readFunc) readFunc {
	return func(t *testing.T, path string) (string, error) {
		defer succeed(t, "queue purge q --yes")
		if _, err := send(t, path); err != nil {
			return "", err
		}
		return succeed(t, "receive q --count 2 --timeout 5s"), nil
	}
}

func loadPassword(_ *testing.T, path string) (string, error) {
	set := []string{"users=[{name: ann, password_file: " + path + "}]"}
	loaded, err := configs.Load(configs.Sources{Set: set}, pluginhost.Sections(broker.Standard())...)
	return string(loaded.Config.Section("passwd").(*passwd.Config).Users[0].Password), err
}

func loadVariable(_ *testing.T, path string) (string, error) {
	loaded, err := configs.Load(configs.Sources{Environ: []string{"BROKER_STORAGE_DIR_FILE=" + path}})
	return loaded.Config.Storage.Dir, err
}

// loadToken returns the Authorization header that a command sends.
func loadToken(t *testing.T, path string) (header string, err error) {
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		header = r.Header.Get("Authorization")
		fmt.Fprint(w, "{}")
	}))
	_, err = commandLine("queue ls --token-file FILE --admin "+api.URL)(t, path)
	api.Close()
	return header, err
}

func addUser(t *testing.T, path string) (string, error) {
	if _, err := commandLine("user add ann --replace --users-file FILE.users")(t, path); err != nil {
		return "", err
	}
	text, _ := os.ReadFile(path + ".users")
	users, err := passwd.ParseUsers(bytes.NewReader(text))
	if err != nil || !users.Verify("ann", "grün") {
		t.Errorf("the saved user has another password (error: %v)", err)
	}
	return "", nil
}

func removeUser(t *testing.T, path string) (string, error) {
	if _, err := commandLine("user rm jürgen --users-file FILE")(t, path); err != nil {
		return "", err
	}
	text, err := os.ReadFile(path)
	return string(text), err
}
