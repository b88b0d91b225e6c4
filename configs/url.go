package configs

import (
	"fmt"
	"net/url"
)

// CheckHTTPURL returns an error unless value is empty or an HTTP or HTTPS URL. The error names the setting key. The URL
// must not contain credentials, because URL settings are printed and logged.
func CheckHTTPURL(key, value string) error {
	u, err := url.Parse(value)
	if value != "" && (err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || u.User != nil) {
		return fmt.Errorf("%s: use an http:// or https:// URL without a user name or password", key)
	}
	return nil
}
