package configs_test

import (
	"testing"

	"github.com/leasemq/broker/configs"
)

type optInSettings struct {
	Listen    string `yaml:"listen" address:"plain" optin:":7000"`
	TLSListen string `yaml:"tls_listen" address:"tls"`
}

type optInSection struct{}

func (optInSection) Name() string { return "extra" }
func (optInSection) Config() any  { return &optInSettings{} }

func TestOptInAddressAppliesOnlyToANamedFrontendWithoutAddresses(t *testing.T) {
	for name, tc := range map[string]struct {
		set  []string
		want string
	}{
		"default":           {nil, ""},
		"another is named":  {[]string{"frontends=sqs"}, ""},
		"named":             {[]string{"frontends=sqs,extra"}, ":7000"},
		"explicit address":  {[]string{"frontends=extra", "extra.listen=:1"}, ":1"},
		"only TLS is given": {[]string{"frontends=extra", "extra.tls_listen=:2"}, ""},
	} {
		l, err := configs.Load(configs.Sources{Set: tc.set}, optInSection{})
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if got := l.Config.Section("extra").(*optInSettings).Listen; got != tc.want {
			t.Errorf("%s: extra.listen is %q, want %q", name, got, tc.want)
		}
	}
}
