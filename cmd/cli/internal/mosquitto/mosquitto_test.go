package mosquitto

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/node"
	"github.com/leasemq/broker/node/pluginhost"
)

// writeFiles fills a new working directory. The text is that of m.conf, and a line "-- NAME" starts another file. The files
// p, a, cert, key and ca exist by default.
func writeFiles(t testing.TB, text string) {
	t.Chdir(t.TempDir())
	for _, part := range strings.Split("p\n-- a\n-- cert\n-- key\n-- ca\n-- m.conf\n"+text, "\n-- ") {
		name, contents, _ := strings.Cut(part, "\n")
		err := cmp.Or(os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, []byte(contents), 0o600))
		if err != nil {
			t.Fatal(err)
		}
	}
}

func load(set ...string) (*configs.Loaded, error) {
	list := broker.Standard()
	sources := configs.Sources{Set: append(set, "node.memory_limit=2GiB")}
	loaded, err := Load("m.conf", sources, pluginhost.Sections(list)...)
	if err == nil {
		err = node.Check(loaded, list)
	}
	return loaded, err
}

// TestLoad compares the refusals, or else the notes and settings, of each input in testdata/load. The arguments of a case
// override settings. Use -rewrite to update the file.
func TestLoad(t *testing.T) {
	host, _ := os.Hostname()
	datadriven.RunTest(t, filepath.Join("testdata", "load"), func(t *testing.T, d *datadriven.TestData) string {
		writeFiles(t, d.Input)
		var set []string
		for _, arg := range d.CmdArgs {
			set = append(set, arg.Key+"="+strings.Join(arg.Vals, ","))
		}
		loaded, err := load(set...)
		if err != nil {
			return err.Error()
		}
		var out strings.Builder
		for _, warning := range loaded.Warnings {
			fmt.Fprintln(&out, warning)
		}
		shown := func(f configs.Field) bool {
			return f.Text(loaded.Config) != f.Default && f.Key != "node.memory_limit" && f.Key != "bridge.site"
		}
		if err := configs.Write(&out, loaded.Config, shown, nil); err != nil {
			t.Fatal(err)
		}
		return strings.ReplaceAll(out.String(), host+".far", "HOSTNAME.far")
	})
}

func TestRecognize(t *testing.T) {
	for _, c := range []struct {
		name, text string
		want       bool
	}{
		{"broker.conf", "# comment\r\n\r\nlistener 1883\r\n", true},
		{"mosquitto.conf", "# only comments\n", true},
		{"mosquitto.conf", "listner 1883\n", true},
		{"custom.conf", "# only comments\n", false},
		{"custom.conf", "port = 9324\nrest-sqs.bind-port = ${port}\n", false},
		{"custom.conf", `include classpath("application.conf")`, false},
	} {
		writeFiles(t, "\n-- "+c.name+"\n"+c.text)
		if got := Recognize(c.name); got != c.want {
			t.Errorf("%s with %q: got %t", c.name, c.text, got)
		}
	}
}

func TestReloadedACLIsChecked(t *testing.T) {
	writeFiles(t, "listener 1883\npassword_file p\nacl_file a")
	loaded, err := load()
	if err != nil {
		t.Fatal(err)
	}
	everyone := []byte("user ann\ntopic a\nuser *\ntopic #\n")
	if err := loaded.Config.CheckACL(everyone); err == nil || !strings.HasPrefix(err.Error(), "a:3: ") {
		t.Errorf("got %v, want a refusal of line 3", err)
	}
	loaded.Config.ACLFile = "own"
	if err := loaded.Config.CheckACL(everyone); err != nil {
		t.Errorf("an ACL that is not Mosquitto's was refused: %v", err)
	}
}

// Whatever the input, a listener admits anonymous clients only if the file asks for it or has no listener.
func FuzzLoad(f *testing.F) {
	f.Add("listener 1883 ::\npassword_file p\nacl_file a\nmax_connections 5", "user ann\ntopic read a/#\npattern b/%u")
	f.Add("port 1\nplugin_load x password_file.so\nplugin_opt_password_file p\nlistener 2\nplugin_use x", "")
	f.Add("persistent_client_expiration 2m\nconnection c\naddress h:1 ::1:2\ntopic \"a b\" both 2 x/ \"\"", "")
	f.Fuzz(func(t *testing.T, config, acl string) {
		if strings.Contains(config, "include_dir") || strings.Contains(config, "/dev") || strings.Contains(config+acl, "-- ") {
			t.Skip("the input names other files")
		}
		writeFiles(t, config+"\n-- a\n"+acl)
		loaded, err := load()
		if err != nil || strings.Contains(config, "allow_anonymous") {
			return
		}
		for name := range loaded.Config.Listeners {
			local := name == "mqtt" && loaded.Origin("mqtt.listen") == "import m.conf"
			if loaded.Config.AllowsAnonymous(name) && !local {
				t.Errorf("%s admits anonymous clients", name)
			}
		}
	})
}
