package adminapi

import "testing"

func TestAddressPrefersWhatOtherMachinesReach(t *testing.T) {
	for _, c := range []struct{ plain, tls, want string }{
		{"127.0.0.1:9325", "10.0.0.1:9335", "https://10.0.0.1:9335"},
		{"127.0.0.1:9325", "127.0.0.1:9335", "127.0.0.1:9325"},
		{"127.0.0.1:9325", "", "127.0.0.1:9325"},
		{"10.0.0.1:9325", "10.0.0.1:9335", "10.0.0.1:9325"},
	} {
		if got := Address(map[string]string{"admin": c.plain, "admin_tls": c.tls}); got != c.want {
			t.Errorf("Address(%q, %q) = %q, want %q", c.plain, c.tls, got, c.want)
		}
	}
}
