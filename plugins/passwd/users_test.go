package passwd

import (
	"encoding/base64"
	"fmt"
	"strings"
	"sync"
	"testing"

	"golang.org/x/crypto/argon2"
	"golang.org/x/crypto/bcrypt"
)

// bcryptLine returns a password file entry with a cheap bcrypt hash.
func bcryptLine(t testing.TB, name, password string) string {
	t.Helper()
	h, err := bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost)
	if err != nil {
		t.Fatal(err)
	}
	return name + ":" + string(h)
}

func argonLine(name, password string) string {
	salt := []byte("salt of eight or more")
	key := argon2.IDKey([]byte(password), salt, 1, 64, 1, 32)
	b64 := base64.RawStdEncoding.EncodeToString
	return fmt.Sprintf("%s:$argon2id$v=19$m=64,t=1,p=1$%s$%s", name, b64(salt), b64(key))
}

func TestVerify(t *testing.T) {
	u, err := ParseUsers(strings.NewReader("# comment\n\n" + bcryptLine(t, "worker", "w-secret") + "\r\n" + argonLine("déjà vu", "päss:word") + "\n"))
	if err != nil || u.Len() != 2 {
		t.Fatalf("ParseUsers = %v, %v; want 2 users", u, err)
	}
	for range 2 { // in the second round, correct passwords are found in the cache instead of being hashed again
		for _, c := range []struct {
			name, password string
			want           bool
		}{
			{"worker", "w-secret", true},
			{"déjà vu", "päss:word", true},
			{"worker", "päss:word", false},
			{"worker", "w-secret ", false},
			{"worker", "", false},
			{"Worker", "w-secret", false},
			{"", "", false},
			{"nobody", "w-secret", false},
			{"worker", strings.Repeat("x", maxPasswordBytes+1), false},
			{"worke", "rw-secret", false},
		} {
			if got := u.Verify(c.name, c.password); got != c.want {
				t.Errorf("Verify(%q, %q) = %t, want %t", c.name, c.password, got, c.want)
			}
		}
	}
	for name, a := range u.accounts.All() {
		if a.verified.Load() == nil {
			t.Errorf("the password of %q is not cached", name)
		}
	}
}

func TestCorrectPasswordIsHashedOnce(t *testing.T) {
	u, err := ParseUsers(strings.NewReader(bcryptLine(t, "worker", "secret")))
	if err != nil {
		t.Fatal(err)
	}
	hashed := &countingHash{hash: u.accounts.Get("worker").hash}
	u.accounts.Get("worker").hash = hashed
	for range 10 {
		if !u.Verify("worker", "secret") {
			t.Fatal("unexpectedly denied")
		}
	}
	if hashed.n != 1 {
		t.Errorf("the correct password was hashed %d times, want 1", hashed.n)
	}
	for range 3 {
		u.Verify("worker", "wrong")
	}
	if hashed.n != 4 {
		t.Errorf("three logins with a wrong password computed %d hashes, want 3", hashed.n-1)
	}
	var all sync.WaitGroup
	for range 50 {
		all.Go(func() {
			if !u.Verify("worker", "secret") {
				t.Error("unexpectedly denied")
			}
		})
	}
	all.Wait()
}

type countingHash struct {
	hash
	n int
}

func (c *countingHash) matches(password string) bool {
	c.n++
	return c.hash.matches(password)
}

func TestMalformedLineLocksOnlyItsUser(t *testing.T) {
	good := bcryptLine(t, "a", "x")
	for text, want := range map[string]string{
		"name":                 "line 1 is ignored: expected NAME:HASH",
		":$2y$10$x":            "line 1 is ignored: expected NAME:HASH",
		good + "\nb:plaintext": `line 2: user "b" is locked: unsupported hash format`,
		good + "\n" + good:     `line 2: user "a" is locked: the user is defined twice`,
		"a:$2y$10$short":       "bcrypt hash is malformed",
		"a:" + strings.Replace(strings.TrimPrefix(good, "a:"), "$04$", "$31$", 1):  "cost 31, above the limit of 16",
		"a:$argon2id$v=19$m=64,t=1$c2FsdHNhbHQ$a2V5":                               "argon2id hash is malformed",
		"a:$argon2id$v=18$m=64,t=1,p=1$c2FsdHNhbHQ$a2V5a2V5a2V5a2V5a2V5a2V5":       "argon2id hash is malformed",
		"a:$argon2id$v=19$m=99999999,t=1,p=1$c2FsdHNhbHQ$a2V5a2V5a2V5a2V5a2V5a2V5": "parameters out of range",
		"a:$argon2id$v=19$m=64,t=1,p=0$c2FsdHNhbHQ$a2V5a2V5a2V5a2V5a2V5a2V5":       "parameters out of range",
		"a:$7$0$c2FsdHNhbHQ=$a2V5":                                                 "mosquitto_passwd hash is malformed",
		"a:$7$9999999$c2FsdHNhbHQ=$a2V5":                                           "9999999 iterations, above the limit of 1048576",
		"a:$7$101$c2FsdHNhbHQ=$a2V5":                                               "mosquitto_passwd hash is malformed",
		"a:$6$c2FsdHNhbHQ=":                                                        "mosquitto_passwd hash is malformed",
		"a:" + strings.Repeat("x", 2*maxLineBytes):                                 `line 1: user "a" is locked: the line is longer than`,
		"a:!" + good[2:] + "\n# " + strings.Repeat("x", 2*maxLineBytes):            `line 1: user "a" is locked`,
		"a:":            `line 1: user "a" is locked`,
		"a " + good[1:]: `user "a" is locked: the name ends with a space`,
		"\xff" + good:   "line 1 is ignored",
		strings.Repeat("n", maxNameBytes+1) + ":x": "line 1 is ignored: expected NAME:HASH",
	} {
		u, err := ParseUsers(strings.NewReader(text + "\n" + bcryptLine(t, "other", "x")))
		if err != nil {
			t.Fatalf("parsing %.40q failed: %v", text, err)
		}
		got := strings.Join(u.Problems(), "\n")
		if len(u.Problems()) != 1 || !strings.Contains(got, want) {
			t.Errorf("parsing %.40q found the problems %q, want one containing %q", text, got, want)
		}
		if strings.Contains(got, "$2") || strings.Contains(got, "plaintext") {
			t.Errorf("the problem leaks file contents: %s", got)
		}
		if locked := strings.Contains(got, `user "a" is locked`); locked && (u.Verify("a", "x") || u.accounts.Get("a") == nil) {
			t.Errorf("after parsing %.40q, the locked user can log in or does not exist", text)
		}
		if !u.Verify("other", "x") {
			t.Errorf("after parsing %.40q, the user on the next line cannot log in", text)
		}
	}
}

func TestListOfMalformedLinesIsBounded(t *testing.T) {
	u, err := ParseUsers(strings.NewReader(strings.Repeat("x\n", maxProblems+5)))
	if err != nil {
		t.Fatal(err)
	}
	if got := u.Problems(); len(got) != maxProblems+1 || got[maxProblems] != "5 more lines are malformed" {
		t.Errorf("got %q", got)
	}
}

func FuzzParseUsers(f *testing.F) {
	f.Add("a:$2y$10$abcdefghijklmnopqrstuuJ3Q0vWl0s0b1b1b1b1b1b1b1b1b1b1b1")
	f.Add(argonLine("a", "b"))
	f.Add("a:$7$101$AboD7OQuSPXI+IFX$Ce9azqcWZcs9ojyMBzg7bGBdbI+Y8Z7bmB47HcPFqMCId3a0RmlBDvM5x4yeD02EoDzHi2WrOOAe9yVMG1OYNQ==")
	f.Fuzz(func(t *testing.T, s string) {
		if u, err := ParseUsers(strings.NewReader(s)); err == nil && u.Len() > strings.Count(s, ":") {
			t.Errorf("got %d users from fewer entries", u.Len())
		}
	})
}

// Both entries were generated by mosquitto_passwd 2.0.11.
func TestMosquittoHashes(t *testing.T) {
	u, err := ParseUsers(strings.NewReader(`
old:$6$gWhReDkfKns5I8Oo$oTeltP8jwe7tfgkZMXB35AmC3d5lZ+979KtTlyLfWWsOlzdmkR4g8nnH1EAO4tp77nGyXz+ST5z6db69DA7JfA==
new:$7$101$cc+/7tl8nDpH7wjz$1t3A8uo12fmU0HlSOwi6Bs178EbRqihOt+c/YYNoVhU2rNkNUDoJvPiGRQwn4GzpuW8hegL3En7YAW0rObc1Bg==
`))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"old", "new"} {
		if !u.Verify(name, "pä:ss") {
			t.Errorf("%s was rejected with the correct password", name)
		}
		if u.Verify(name, "pä:s") || u.Verify(name, "") {
			t.Errorf("%s was accepted with a wrong password", name)
		}
	}
}

func TestLineRoundTrip(t *testing.T) {
	line, err := Line("app", "secret")
	if err != nil {
		t.Fatal(err)
	}
	u, err := ParseUsers(strings.NewReader(line))
	if err != nil || !u.Verify("app", "secret") || u.Verify("app", "Secret") {
		t.Errorf("entry %q does not verify correctly (parse error: %v)", line, err)
	}
	for _, c := range [][2]string{{"", "x"}, {"a:b", "x"}, {"#a", "x"}, {" a", "x"}, {"a\nb", "x"}, {strings.Repeat("a", 129), "x"}, {"a", ""}, {"a", strings.Repeat("x", 73)}} {
		if line, err := Line(c[0], c[1]); err == nil {
			t.Errorf("Line(%q, %q) = %q, want an error", c[0], c[1], line)
		}
	}
}

func BenchmarkVerify(b *testing.B) {
	u, err := ParseUsers(strings.NewReader(argonLine("worker", "secret")))
	if err != nil {
		b.Fatal(err)
	}
	b.ReportAllocs()
	for b.Loop() {
		if !u.Verify("worker", "secret") {
			b.Fatal("unexpectedly denied")
		}
	}
}
