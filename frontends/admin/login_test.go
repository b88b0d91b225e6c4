package admin

import (
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func TestConsoleSessionsExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := Server{access: accessControl{now: time.Now}}
		s.SetAccess(configs.Admin{Roles: configs.AdminRoles{Admin: []string{"ann"}}})
		password, _ := s.logins.add(principal{Principal: core.Principal{Name: "ann"}}, time.Now())
		token, _ := s.logins.add(principal{Principal: core.Principal{Name: "ann", Expires: time.Now().Add(time.Minute).UnixMilli()}}, time.Now())
		time.Sleep(time.Minute)
		if s.access.roleOf(token.principal) != adminapi.RoleNone || s.access.roleOf(password.principal) != adminapi.RoleAdmin {
			t.Error("after the token expired, its session must have no role, while the session of the password login must keep the admin role")
		}
		time.Sleep(loginLifetime)
		if s.access.roleOf(password.principal) != adminapi.RoleNone {
			t.Error("a session is valid after its lifetime")
		}
	})
}

func TestConsoleSessionsAreBounded(t *testing.T) {
	var s loginStore
	first, _ := s.add(principal{Principal: core.Principal{Name: "ann"}}, time.Now())
	for range maxLogins {
		s.add(principal{Principal: core.Principal{Name: "bob"}}, time.Now())
	}
	if !slices.Contains(s.all, first) {
		t.Error("one user's logins displaced another user's session")
	}
	for i := range maxLogins {
		s.add(principal{Principal: core.Principal{Name: strconv.Itoa(i)}}, time.Now())
	}
	if len(s.all) != maxLogins {
		t.Errorf("got %d sessions, want %d", len(s.all), maxLogins)
	}
}

func TestRecentLoginsExpireAndAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var recent recentLogins
		for range 2 {
			first := recent.add(loginKey{user: "ann"})
			time.Sleep(loginRecordInterval - time.Second)
			if second := recent.add(loginKey{user: "ann"}); !first || second {
				t.Errorf("two logins in one interval are recorded: %t, %t; want only the first", first, second)
			}
			time.Sleep(time.Second)
		}
		for i := range 2 * maxRecentLogins {
			if !recent.add(loginKey{user: "ann", host: strconv.Itoa(i)}) || len(recent.recorded) > maxRecentLogins {
				t.Fatalf("login %d is omitted, or %d remembered logins are too many", i, len(recent.recorded))
			}
		}
	})
}

func TestRevokedCredentialDoesNotGetItsSuccessorsRole(t *testing.T) {
	s := Server{access: accessControl{now: time.Now}}
	s.SetAccess(configs.Admin{})
	s.SetRoles(map[string]string{"ci": "monitor"})
	revokedAfterCheck := func() bool {
		s.SetRoles(map[string]string{"ci": "admin"})
		return true
	}
	if got := s.access.roleOf(principal{Principal: core.Principal{Name: "ci", Valid: revokedAfterCheck}}); got != adminapi.RoleMonitor {
		t.Errorf("role = %v, want the one from the time when the credential was valid", got)
	}
}

func TestRevokedCredentialDoesNotGetItsSuccessorsGroup(t *testing.T) {
	member := false
	s := Server{access: accessControl{now: time.Now, inGroup: func(_, _ string) bool { return member }}}
	s.SetAccess(configs.Admin{})
	s.SetRoles(map[string]string{"ci": "monitor", "group:ops": "admin"})
	revokedAfterCheck := func() bool {
		member = true
		return true
	}
	if got := s.access.roleOf(principal{Principal: core.Principal{Name: "ci", Valid: revokedAfterCheck}}); got != adminapi.RoleMonitor {
		t.Errorf("role = %v, want the one from the time when the credential was valid", got)
	}
}
