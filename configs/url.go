package configs

import (
	"fmt"
	"net/url"
)

// CheckHTTPURL checks that value is either empty or an HTTP or HTTPS URL. The URL must not contain credentials, because
// URL settings are printed and logged. The key argument names the setting in the error.
func CheckHTTPURL(key, value string) error {
	u, err := url.Parse(value)
	isHTTP := err == nil && (u.Scheme == "http" || u.Scheme == "https")
	if value != "" && (!isHTTP || u.Host == "" || u.User != nil) {
		return fmt.Errorf("%s: use an http:// or https:// URL without a user name or password", key)
	}
	return nil
}
