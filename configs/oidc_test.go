package configs_test

import (
	"testing"

	"github.com/leasemq/broker/configs"
)

func TestOIDCSettingsAreChecked(t *testing.T) {
	for want, edit := range map[string]func(*configs.Admin){
		"":                       func(a *configs.Admin) { a.Listen = "0.0.0.0:9325" },
		"no effect without it":   func(a *configs.Admin) { a.OIDC.Issuer = "" },
		"use an https URL":       func(a *configs.Admin) { a.OIDC.Issuer = "http://login.example.org" },
		"requires admin.console": func(a *configs.Admin) { a.Console = false },
		"admin.oidc.client_id":   func(a *configs.Admin) { a.OIDC.ClientID = "" },
		"admin.oidc.user_claim":  func(a *configs.Admin) { a.OIDC.UserClaim = "" },
		"list the URLs":          func(a *configs.Admin) { a.OIDC.RedirectURLs = nil },
		"ends in /console/":      func(a *configs.Admin) { a.OIDC.RedirectURLs[0] = "https://mq.example.org/callback" },
	} {
		wantCheckError(t, func(c *configs.Config) {
			o := &c.Admin.OIDC
			o.Issuer, o.ClientID, o.RedirectURLs = "https://login.example.org", "mq", []string{"https://example.org/mq/console/"}
			edit(&c.Admin)
		}, want)
	}
}
