package configs_test

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/sqs"
)

// secret must never appear in any output.
const secret = "wJalrXUtnFEMI/K7MDENG"

const inlineKeys = "sqs:\n  access_keys:\n    - id: orders-api\n      secret: " + secret + "\n"

func TestAccessKeysAreReadFromEverySource(t *testing.T) {
	file := write(t, "key", secret+"\n")
	flow := "[{id: orders-api, secret_file: " + file + "}]"
	for name, s := range map[string]configs.Sources{
		"file":             {File: write(t, "a.yaml", inlineKeys)},
		"file, flow":       {File: write(t, "b.yaml", "sqs: { access_keys: [{ id: orders-api, secret: "+secret+" }] }\n")},
		"secret file":      {File: write(t, "c.yaml", "sqs:\n  access_keys:\n  - secret_file: "+file+"\n    id: orders-api\n")},
		"environment":      {Environ: []string{"BROKER_SQS_ACCESS_KEYS=[{id: orders-api, secret: " + secret + "}]"}},
		"environment file": {Environ: []string{"BROKER_SQS_ACCESS_KEYS_FILE=" + write(t, "keys", "- id: orders-api\n  secret: "+secret+"\n")}},
		"set":              {Set: []string{"sqs.access_keys=" + flow}},
		"the later wins":   {File: write(t, "d.yaml", "sqs: { access_keys: [{ id: other, secret_file: /none }] }\n"), Set: []string{"sqs.access_keys=" + flow}},
	} {
		t.Run(name, func(t *testing.T) {
			l := load(t, s)
			keys := sqsOf(l.Config).AccessKeys
			if len(keys) != 1 || keys[0].ID != "orders-api" || string(keys[0].Secret) != secret {
				t.Fatalf("got %d access keys %v, want only orders-api with its secret", len(keys), keys)
			}
			if err := l.Config.Check(frontends); err != nil {
				t.Error(err)
			}
			if len(l.Warnings) > 0 {
				t.Errorf("warnings = %q, want none", l.Warnings)
			}
		})
	}
	for name, s := range map[string]configs.Sources{
		"empty list": {File: write(t, "e.yaml", "sqs:\n  access_keys: []\n")},
		"no list":    {File: write(t, "f.yaml", "sqs:\n  access_keys:\n")},
		"empty text": {Environ: []string{"BROKER_SQS_ACCESS_KEYS="}},
	} {
		if keys := load(t, s).Config.Section("sqs").(*sqs.Config).AccessKeys; len(keys) != 0 {
			t.Errorf("%s: access keys = %v, want none", name, keys)
		}
	}
}

func TestInvalidAccessKeys(t *testing.T) {
	keys := func(s string) configs.Sources { return configs.Sources{File: write(t, "broker.yaml", "sqs:\n"+s)} }
	for name, c := range map[string]struct {
		sources configs.Sources
		want    string
	}{
		"no list":           {keys("  access_keys: " + secret + "\n"), ":2:16: sqs.access_keys: expected a list"},
		"scalar item":       {keys("  access_keys: [" + secret + "]\n"), ":2:17: sqs.access_keys[0] is a section"},
		"misspelled":        {keys("  access_keys:\n    - id: a\n      secrte: " + secret + "\n"), ":4:7: sqs.access_keys[0]: unknown key, expected one of id, user, secret, secret_file; did you mean secret?"},
		"misspelled list":   {keys("  acces_keys: [{ id: a, secret: " + secret + " }]\n"), "did you mean sqs.access_keys?"},
		"secret as list":    {keys("  access_keys: [{ id: a, secret: [" + secret + "] }]\n"), "expected one value"},
		"both":              {keys("  access_keys: [{ id: a, secret: " + secret + ", secret_file: x }]\n"), "either secret or secret_file"},
		"broken":            {keys("  access_keys: [{ id: a, secret: " + secret + "\n"), "broker.yaml: "},
		"no file":           {keys("  access_keys: [{ id: a, secret_file: /none/at/all }]\n"), "broker.yaml:2: sqs.access_keys[0].secret_file: open /none/at/all"},
		"empty file":        {keys("  access_keys: [{ id: a, secret_file: " + write(t, "empty", "\n") + " }]\n"), "is empty"},
		"command line":      {configs.Sources{Set: []string{"sqs.access_keys=[{id: a, secret: " + secret + "}]"}}, "on the command line; use a secret file"},
		"misspelled option": {configs.Sources{Set: []string{"sqs.acces_keys=[{id: a, secret: " + secret + "}]"}}, "did you mean sqs.access_keys?"},
		"text in variable":  {configs.Sources{Environ: []string{"BROKER_SQS_ACCESS_KEYS=a:" + secret}}, "sqs.access_keys: expected a list"},
		"broken variable":   {configs.Sources{Environ: []string{"BROKER_SQS_ACCESS_KEYS=[{id: a, secret: " + secret}}, "invalid YAML"},
	} {
		t.Run(name, func(t *testing.T) {
			if err := wantLoadError(t, c.sources, c.want); err != nil && strings.Contains(err.Error(), secret) {
				t.Errorf("the error shows the secret: %v", err)
			}
		})
	}
}

func TestSecretFilePermissions(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows has no file permission bits")
	}
	open := func(path string, mode os.FileMode) string {
		if err := os.Chmod(path, mode); err != nil {
			t.Fatal(err)
		}
		return path
	}
	for _, mode := range []os.FileMode{0o644, 0o640, 0o604} {
		path := open(write(t, "broker.yaml", inlineKeys), mode)
		if _, err := tryLoad(configs.Sources{File: path}); err == nil || !strings.Contains(err.Error(), "chmod 600") {
			t.Errorf("Load of a file with secrets and mode %o = %v, want an error that suggests chmod 600", mode, err)
		}
	}
	key := open(write(t, "key", secret), 0o644)
	path := open(write(t, "broker.yaml", "sqs: { access_keys: [{ id: a, secret_file: "+key+" }] }\n"), 0o644)
	for name, s := range map[string]configs.Sources{
		"secret file":      {File: path},
		"environment file": {Environ: []string{"BROKER_SQS_ACCESS_KEYS_FILE=" + open(write(t, "keys", "[{id: a, secret: x}]"), 0o604)}},
	} {
		if l := load(t, s); len(l.Warnings) != 1 || !strings.Contains(l.Warnings[0], "world-readable") {
			t.Errorf("%s: warnings = %q, want one about a world-readable file", name, l.Warnings)
		}
	}
	open(key, 0o640)
	if l := load(t, configs.Sources{File: path}); len(l.Warnings) > 0 {
		t.Errorf("warnings for a group-readable file = %q, want none", l.Warnings)
	}
}

func TestSecretsAreNotShown(t *testing.T) {
	file := write(t, "key", secret)
	l := load(t, configs.Sources{Environ: []string{"BROKER_SQS_ACCESS_KEYS=[{id: a, secret: " + secret + "}, {id: b, secret_file: " + file + "}]"}})
	var out strings.Builder
	for _, form := range []string{"%v", "%+v", "%#v", "%s", "%q"} {
		fmt.Fprintf(&out, form, l.Config)
		fmt.Fprintf(&out, form, sqsOf(l.Config).AccessKeys[0].Secret)
	}
	for _, f := range configs.Default(sections()...).Fields() {
		fmt.Fprint(&out, f.Text(l.Config), f.Value(l.Config))
		if f.Key == "sqs.access_keys" && !strings.Contains(f.Text(l.Config), "secret_file: "+file) {
			t.Errorf("%s is shown as %s, want it to include the secret_file path", f.Key, f.Text(l.Config))
		}
	}
	asJSON, err := json.Marshal(sqsOf(l.Config))
	if err != nil {
		t.Fatal(err)
	}
	asYAML, err := yaml.Marshal(sqsOf(l.Config))
	if err != nil {
		t.Fatal(err)
	}
	if all := out.String() + string(asJSON) + string(asYAML); strings.Contains(all, secret) || strings.Contains(all, fmt.Sprintf("%x", secret)) {
		t.Errorf("a secret is shown:\n%s", all)
	}
}

func TestCheckAccessKeys(t *testing.T) {
	key := func(id, secret string) sqs.AccessKey {
		return sqs.AccessKey{ID: id, Secret: configs.Secret(secret)}
	}
	for name, c := range map[string]struct {
		keys []sqs.AccessKey
		want string // empty: no error
	}{
		"good":        {[]sqs.AccessKey{key("AKIA.x_y-1", "a/+="), key("b", "x")}, ""},
		"no id":       {[]sqs.AccessKey{key("", "x")}, "invalid ID"},
		"a slash":     {[]sqs.AccessKey{key("a/b", "x")}, "invalid ID"},
		"long id":     {[]sqs.AccessKey{key(strings.Repeat("a", 129), "x")}, "invalid ID"},
		"twice":       {[]sqs.AccessKey{key("a", "x"), key("a", "y")}, "duplicate ID"},
		"no secret":   {[]sqs.AccessKey{key("a", "")}, "a has no secret"},
		"space":       {[]sqs.AccessKey{key("a", "x y")}, "printable"},
		"two lines":   {[]sqs.AccessKey{key("a", "x\ny")}, "printable"},
		"long secret": {[]sqs.AccessKey{key("a", strings.Repeat("x", 129))}, "printable"},
		"placeholder": {[]sqs.AccessKey{key("a", "HIDDEN")}, "HIDDEN is the placeholder"},
		"too many":    {make([]sqs.AccessKey, 1001), "1001 access keys"},
	} {
		t.Run(name, func(t *testing.T) {
			wantCheckError(t, func(cfg *configs.Config) { sqsOf(cfg).AccessKeys = c.keys }, c.want)
		})
	}
}

func TestDatabasePasswordIsNeverShown(t *testing.T) {
	const password = "hunter2"
	for _, scheme := range []string{"postgres", "mysql"} {
		key, url := "cluster.database_url", scheme+"://app:"+password+"@db1,db2:5433/app"
		for setting, want := range map[string]string{
			key + "=" + url: "",
			key + "_file=" + write(t, "url", url+"\n"):          "",
			key + "=host=db password=" + password:               "not a URL",
			key + "=" + scheme + "://app:1/" + password + "@db": "percent-encode",
		} {
			c := load(t, configs.Sources{Set: []string{"node.name=a", "cluster.join=127.0.0.1:7946", setting}}).Config
			got, err := string(c.Cluster.DatabaseURL), c.Check(frontends)
			if want == "" && (err != nil || got != url) || !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("%s: URL %q and error %v, want error %q", setting, got, err, want)
			}
			if shown := fmt.Sprint(c, err); strings.Contains(shown, password) {
				t.Errorf("%s: the password appears in %s", setting, shown)
			}
		}
	}
}

func TestOnlyOneServiceStoresTheLog(t *testing.T) {
	set := []string{"node.name=a", "cluster.join=127.0.0.1:7946", "cluster.database_url=mysql://app@db/app", "cluster.witness=true"}
	if c := load(t, configs.Sources{Set: set}).Config; !strings.Contains(fmt.Sprint(c.Check(frontends)), "cluster.witness") {
		t.Error("cluster.database_url was accepted together with cluster.witness")
	}
}

func TestValuesOfUnknownSettingsAreNotShown(t *testing.T) {
	const value = "user=app password=hunter2"
	for _, name := range []string{"postgres", "mysql_file", "databse_url"} {
		file := filepath.Join(t.TempDir(), "broker.yaml")
		if err := os.WriteFile(file, []byte("cluster:\n  "+name+": "+value+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		for _, sources := range []configs.Sources{
			{File: file},
			{Set: []string{"cluster." + name + "=" + value}},
			{Environ: []string{"BROKER_CLUSTER_" + strings.ToUpper(name) + "=" + value}},
		} {
			_, err := configs.Load(sources)
			if text := fmt.Sprint(err); err == nil || strings.Contains(text, "hunter2") {
				t.Errorf("loading %+v returned %v, want an error without the value", sources, err)
			}
		}
	}
}

func TestSecretsInAURLAreNotShown(t *testing.T) {
	declare := func(url string) configs.Sources {
		return configs.Sources{Environ: []string{`BROKER_SNS_TOPICS=[{name: t, subscriptions: [{url: "` + url + `"}]}]`}}
	}
	for form, want := range map[string]string{
		"https://ann:%s@host/a": "https://ann:HIDDEN@host/a", "https://%s@host/a": "https://HIDDEN@host/a", "https://host/a?key=%s": "https://host/a?HIDDEN",
	} {
		c, rotated := load(t, declare(fmt.Sprintf(form, "hunter2"))).Config, load(t, declare(fmt.Sprintf(form, "other"))).Config
		if shown := c.String(); strings.Contains(shown, "hunter2") || !strings.Contains(shown, want) {
			t.Errorf("want %s and no secret in:\n%s", want, shown)
		}
		if !slices.ContainsFunc(c.Fields(), func(f configs.Field) bool { return f.Differs(c, rotated) }) {
			t.Errorf("%s: a reload would miss a new secret", form)
		}
		if err := load(t, declare(want)).Check(nil); err == nil || !strings.Contains(err.Error(), "placeholder") {
			t.Errorf("%s: got error %v, want one about the placeholder", want, err)
		}
	}
}

func TestSingleBrokerOnADatabaseNeedsNoNameOrSeeds(t *testing.T) {
	const url = "cluster.database_url=postgres://app@db/app"
	if c := load(t, configs.Sources{Set: []string{url}}).Config; !c.Clustered() || c.Node.Name != "broker" {
		t.Errorf("the node is named %q, want broker", c.Node.Name)
	}
	for other, want := range map[string]string{
		"cluster.name=other":          "",
		"node.name=a":                 "",
		"cluster.join=127.0.0.1:7946": "cluster.join: requires node.name",
		"cluster.shard=1":             "cluster.join: list",
		"cluster.shard_count=2":       "cluster.join: list",
	} {
		err := load(t, configs.Sources{Set: []string{url, other}}).Config.Check([]string{"sqs", "stomp", "mqtt"})
		if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("with %s, got the error %v, want %q", other, err, want)
		}
	}
}

func TestSpaceAroundASecretIsReported(t *testing.T) {
	path := write(t, "password", "secret \r\n")
	l := load(t, configs.Sources{Set: []string{"sqs.access_keys=[{id: a, secret_file: " + path + "}]"}})
	if len(l.Warnings) != 1 || !strings.Contains(l.Warnings[0], "white space") {
		t.Errorf("warnings are %q, want one about white space", l.Warnings)
	}
}
