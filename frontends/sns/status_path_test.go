package sns

import "testing"

func TestShownPathMasksCredentials(t *testing.T) {
	for rest, want := range map[string]string{
		"":                                 "",
		"/a%2Fb/c":                         "/a%2Fb/c",
		"/in?team=red&api_Key=abc":         "/in?team=red&api_Key=****",
		"/in?t=0123456789abcdef&n=2#later": "/in?t=****&n=2",
		"/in?bare&YWJjZA==":                "/in?****&****",
		"/in?a=1;token=abc":                "/in?a=****",
	} {
		var sub subscription
		sub.Protocol = "https"
		sub.Endpoint = "https://user:password@hooks.example" + rest
		if got := sub.shownPath(); got != want {
			t.Errorf("got %q for %q, want %q", got, rest, want)
		}
	}
}
