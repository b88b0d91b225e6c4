package configs_test

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/configs"
)

func TestAllowedOrigins(t *testing.T) {
	p := configs.Protocols{AllowedOrigins: []string{"https://App.example:443", "https://*.example.org", "http://localhost:*", "http://[::1]:8000"}}
	for origin, want := range map[string]bool{
		"https://app.example": true, "https://a.b.example.org": true, "http://localhost": true, "http://localhost:3000": true, "http://[::1]:8000": true,
		"http://app.example": false, "https://app.example:8443": false, "https://example.org": false, "https://evilexample.org": false,
		"https://a.example.org.evil": false, "http://localhost.evil": false, "http://localhost:1@evil": false, "null": false, "": false,
	} {
		if got := p.AllowsOrigin(origin); got != want {
			t.Errorf("AllowsOrigin(%q) = %v, want %v", origin, got, want)
		}
		if configs.DefaultProtocols().AllowsOrigin(origin) {
			t.Errorf("%q is allowed by default", origin)
		}
	}
}

func TestOriginsThatCannotMatchAreInvalid(t *testing.T) {
	for _, origin := range []string{"", "null", "localhost", "localhost:8000", "*.example.org", "http://a/", "https://a*", "https://*", "http://a:1:*"} {
		c := configs.Default()
		c.AllowedOrigins = []string{origin}
		if err := c.Check(nil); err == nil || !strings.Contains(err.Error(), "allowed_origins: invalid origin") {
			t.Errorf("origin %q: got %v, want an error for allowed_origins", origin, err)
		}
	}
}

func TestScheduleZoneNeedsAnIANAName(t *testing.T) {
	for zone, valid := range map[string]bool{"": true, "Europe/Berlin": true, "localtime": false, "Berlin": false} {
		c := configs.Default()
		c.ScheduleZone = zone
		err := c.Check(nil)
		if refused := err != nil && strings.Contains(err.Error(), "schedule_zone"); refused == valid {
			t.Errorf("zone %q: got %v", zone, err)
		}
	}
}
