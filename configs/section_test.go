package configs_test

import (
	"log/slog"
	"net/netip"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/configs"
)

type plugin struct {
	name   string
	config any
}

func (p plugin) Name() string { return p.name }
func (p plugin) Config() any  { return p.config }

type credentials struct {
	Password     configs.Secret `yaml:"password"`
	PasswordFile string         `yaml:"password_file"`
}

type rule struct {
	Match  *regexp.Regexp `yaml:"match" required:"true"`
	Weight float32        `yaml:"weight,omitempty" max:"1"`
}

type allTypes struct {
	credentials `yaml:",inline"`

	Port    uint16                 `yaml:"port" root:"true"`
	Size    int32                  `yaml:"size" unit:"bytes" max:"1MiB"`
	Level   slog.Level             `yaml:"level"`
	Enabled *bool                  `yaml:"enabled"`
	Backoff []time.Duration        `yaml:"backoff" min:"1s"`
	Allow   []netip.Prefix         `yaml:"allow"`
	Quotas  map[string][]int       `yaml:"quotas"`
	Users   map[string]credentials `yaml:"users"`
	Rules   []rule                 `yaml:"rules"`
	Retry   struct {
		Mode int `yaml:"mode" oneof:"1|2"`
	} `yaml:"retry"`
	Hook func() `yaml:"-"`
}

func loadAllTypes(s configs.Sources) (configs.Config, error) {
	l, err := configs.Load(s, plugin{"p", &allTypes{}}, plugin{"empty", nil})
	if err == nil {
		err = l.Check(nil)
	}
	return l.Config, err
}

func TestSectionTypesRoundTrip(t *testing.T) {
	login := credentials{secret, write(t, "password", secret)}
	want := &allTypes{
		credentials: login, Port: 80, Size: 4096, Level: slog.LevelWarn, Enabled: new(false),
		Backoff: []time.Duration{time.Second, time.Minute}, Allow: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")},
		Quotas: map[string][]int{"a": {1, 2}}, Users: map[string]credentials{"ann": login},
		Rules: []rule{{regexp.MustCompile("a{1,2}"), 0.1}},
	}
	want.Retry.Mode = 2
	s := configs.Sources{
		File:    write(t, "a.yaml", "port: 80\np: {level: warn, allow: [10.0.0.0/8], retry: {mode: 2}, rules: [{match: 'a{1,2}', weight: 0.1}]}"),
		Environ: []string{"BROKER_P_PASSWORD_FILE=" + login.PasswordFile, "BROKER_P_QUOTAS={a: [1, 2]}"},
		Set:     []string{"p.backoff=1s,1m", "p.users={ann: {password_file: " + login.PasswordFile + "}}"},
		Flags:   map[string]string{"p.size": "4KiB", "p.enabled": "false"},
	}
	validate := compileSchema(t, plugin{"p", &allTypes{}})
	for range 2 {
		c, err := loadAllTypes(s)
		if err != nil || !reflect.DeepEqual(c.Section("p"), want) {
			t.Fatalf("got %+v, %v; want %+v", c.Section("p"), err, want)
		}
		if err := validate([]byte(c.String())); err != nil {
			t.Error(err)
		}
		s = configs.Sources{File: write(t, "b.yaml", c.String())}
	}
}

func TestInvalidSectionValues(t *testing.T) {
	for text, want := range map[string]string{
		"port: 65536":                                   "out of range for uint16",
		"port: -1":                                      "out of range for uint16",
		"p: {size: 2MiB}":                               "a.yaml:1: p.size: 2MiB is not at most 1MiB",
		"p: {backoff: [1s, 1ms]}":                       "p.backoff[1]: 1ms is not at least 1s",
		"p: {allow: [x]}":                               "p.allow[0]: netip",
		"p: {rules: [{weight: 1}]}":                     "p.rules[0].match: a value is required",
		"p: {pasword: " + secret + "}":                  "did you mean p.password?",
		"p: {size: x, password: " + secret + "}":        "is not a size",
		"p: {password: " + secret:                       "a.yaml",
		"p: {users: {a: {" + secret + ": x}}}":          "p.users.a: unknown key",
		"p: {users: {a: {password: [" + secret + "]}}}": "expected one value",
	} {
		_, err := loadAllTypes(configs.Sources{File: write(t, "a.yaml", text)})
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), secret) {
			t.Errorf("%s: got %v, want %q and no secret", text, err, want)
		}
	}
	if _, err := loadAllTypes(configs.Sources{Set: []string{"p.password=x"}}); err == nil {
		t.Error("--set accepted a secret")
	}
}

func TestSectionsAreDeepCopies(t *testing.T) {
	defaults := &allTypes{Enabled: new(true), Quotas: map[string][]int{"a": {1}}}
	c := configs.Default(plugin{"p", defaults}).Section("p").(*allTypes)
	*c.Enabled, c.Quotas["a"][0] = false, 2
	if !*defaults.Enabled || defaults.Quotas["a"][0] != 1 {
		t.Error("editing a Config changed the plugin's defaults")
	}
}

// oneField returns a section with a single field of type T.
func oneField[T any](tag reflect.StructTag) plugin {
	return plugin{"p", reflect.New(reflect.StructOf([]reflect.StructField{{Name: "A", Type: reflect.TypeFor[T](), Tag: tag}})).Interface()}
}

func TestInvalidSectionDeclarations(t *testing.T) {
	type tree struct {
		Children []tree `yaml:"children"`
	}
	for want, p := range map[string]plugin{
		"pointer to a struct":          {"p", rule{}},
		"non-nil pointer":              {"p", (*rule)(nil)},
		"duplicate name":               {"storage", &rule{}},
		"conflicts with key queues":    {"queues", &rule{}},
		"recursive type":               {"p", &tree{}},
		"unsupported type func()":      oneField[func()](`yaml:"a"`),
		"unsupported type interface":   oneField[[]any](`yaml:"a"`),
		"unsupported type map[int]int": oneField[map[int]int](`yaml:"a"`),
		"field A: needs a yaml tag":    oneField[int](``),
		"min tag":                      oneField[int](`yaml:"a" min:"x"`),
		"max tag":                      oneField[string](`yaml:"a" max:"1"`),
		"address tag":                  oneField[string](`yaml:"a" address:"udp"`),
		"invalid flag":                 oneField[configs.Secret](`yaml:"a" flag:"a"`),
		"both use the flag --data":     oneField[int](`yaml:"a" flag:"data"`),
		"variable BROKER_LOG_LEVEL":    oneField[int](`yaml:"log_level" root:"true"`),
		"conflicts with key dev":       oneField[int](`yaml:"dev" root:"true"`),
	} {
		if _, err := configs.Load(configs.Sources{}, p); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

type panickingSettings struct{}

func (*panickingSettings) Validate() error { panic("boom") }

func TestPanicInValidateIsAnError(t *testing.T) {
	err := configs.Default(plugin{"p", new(panickingSettings)}).Check(nil)
	if err == nil || !strings.Contains(err.Error(), "plugin p: panic in Validate: boom") {
		t.Errorf("Check = %v, want the panic as an error", err)
	}
}

func TestDiffersDetectsARotatedSecret(t *testing.T) {
	a, b := configs.Default(plugin{"p", &credentials{Password: "a"}}), configs.Default(plugin{"p", &credentials{Password: "b"}})
	for _, f := range a.Fields() {
		if f.Differs(a, a.With()) || f.Differs(a, b) != (f.Key == "p.password") {
			t.Errorf("Differs returned the wrong result for %s; only the changed p.password should differ", f.Key)
		}
	}
}
