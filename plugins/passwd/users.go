package passwd

import (
	"bufio"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"unicode/utf8"

	"golang.org/x/crypto/argon2"
	"golang.org/x/crypto/bcrypt"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/internal/cowmap"
)

// Limits on a password file and on the cost of its hashes.
const (
	MaxUsers         = 1_000_000
	maxNameBytes     = 128
	maxLineBytes     = 1 << 10
	maxProblems      = 20 // malformed lines that are described
	maxPasswordBytes = 1 << 10
	maxBcryptBytes   = 72 // bcrypt ignores password bytes beyond this length
	maxBcryptCost    = 16 // verifying a password at this cost takes about four seconds

	maxArgonMemory  = 256 << 10 // KiB
	maxArgonTime    = 16
	maxArgonThreads = 16
	minArgonKey     = 16
	maxArgonKey     = 64

	maxMosquittoIterations = 1 << 20 // verifying a password then takes about one second

	settingIterations = 100_000 // PBKDF2 iterations in settingAccount; about as slow as bcrypt's default cost
)

// Users is an immutable set of users. It is safe for concurrent use.
//
// Hashing a password is deliberately slow. Successful logins are therefore cached, so that clients can reconnect
// quickly.
type Users struct {
	accounts cowmap.Map[account]
	// decoy is the hash against which an unknown user's password is checked. That check takes time too, so response
	// times do not reveal which users exist. A wrong password of a user with a generated one is checked against it
	// for the same reason. It is nil if no user has had a slow hash.
	decoy hash

	problems []string // see Problems
}

// An account holds a user's password. It is replaced only if the hash changes.
type account struct {
	hash
	text     string                 // the hash as written in the file
	key      [16]byte               // random key for computing the HMAC in the verified field
	verified atomic.Pointer[[]byte] // HMAC of the password, once it is known to be correct
}

// hash is the stored form of a password.
type hash interface {
	matches(password string) bool
}

// lockedHash stands for the hash of a user whose line is malformed. No password is known to have it. Such a user still
// exists, so that a typing error makes none of the user's subscriptions miss messages.
const lockedHash = generatedPrefix + "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"

// ParseUsers parses a password file. A malformed line locks the user that it names, and does not affect the others; see
// [Users.Problems].
func ParseUsers(r io.Reader) (*Users, error) {
	f, err := parseFile(r)
	if err != nil {
		return nil, err
	}
	users := new(Users).with(f.accounts)
	users.problems = f.report()
	return users, nil
}

// Problems describes the malformed lines that ParseUsers has found. It includes their numbers but never a hash.
func (u *Users) Problems() []string { return u.problems }

// passwordFile is the content of a password file.
type passwordFile struct {
	accounts  map[string]*account
	problems  []string // the first maxProblems
	malformed int
}

func parseFile(r io.Reader) (*passwordFile, error) {
	f := &passwordFile{accounts: map[string]*account{}}
	lines := bufio.NewReaderSize(r, maxLineBytes)
	for n := 1; ; n++ {
		start, tooLong, err := lines.ReadLine()
		line := strings.TrimSpace(string(start))
		for more := tooLong; more && err == nil; {
			_, more, err = lines.ReadLine()
		}
		if err != nil && !errors.Is(err, io.EOF) {
			return nil, err
		}
		if line != "" && line[0] != '#' {
			f.add(n, line, tooLong)
		}
		if len(f.accounts) > MaxUsers {
			return nil, fmt.Errorf("line %d: more than %d users", n, MaxUsers)
		}
		if err != nil {
			return f, nil
		}
	}
}

// add parses line number n. If it is too long, line holds only its start.
func (f *passwordFile) add(n int, line string, tooLong bool) {
	name, text, ok := strings.Cut(line, ":")
	user := strings.TrimSpace(name)
	if !ok || checkName(user) != nil || !utf8.ValidString(user) {
		f.note(fmt.Sprintf("line %d is ignored: expected NAME:HASH, with a name of 1-%d bytes in UTF-8", n, maxNameBytes))
		return
	}
	a, err := newAccount(text)
	switch {
	case tooLong:
		err = fmt.Errorf("the line is longer than %d bytes", maxLineBytes)
	case user != name:
		err = errors.New("the name ends with a space")
	case access.CheckName(user) != nil:
		err = access.CheckName(user)
	case strings.HasPrefix(user, ";"), strings.HasPrefix(user, "//"):
		err = errors.New("only # starts a comment")
	case f.accounts[user] != nil:
		err = errors.New("the user is defined twice; keep only the line with the current password")
	}
	if err != nil {
		f.lock(user, fmt.Sprint("line ", n), err)
		return
	}
	f.accounts[user] = a
}

// lock keeps a user from logging in because of a problem at the given place.
func (f *passwordFile) lock(user, place string, reason error) {
	f.accounts[user] = &account{hash: generatedHash{}, text: lockedHash}
	f.note(fmt.Sprintf("%s: user %q is locked: %v", place, user, reason))
}

func (f *passwordFile) note(problem string) {
	f.malformed++
	if len(f.problems) < maxProblems {
		f.problems = append(f.problems, problem)
	}
}

// report returns the problems, and the number of omitted ones.
func (f *passwordFile) report() []string {
	if more := f.malformed - len(f.problems); more > 0 {
		return append(f.problems, fmt.Sprintf("%d more lines are malformed", more))
	}
	return f.problems
}

func newAccount(text string) (*account, error) {
	h, err := parseHash(text)
	if err != nil {
		return nil, err
	}
	a := &account{hash: h, text: text}
	_, _ = rand.Read(a.key[:]) // never fails
	return a, nil
}

// with returns a copy of u with the given accounts. A nil account removes its user.
func (u *Users) with(accounts map[string]*account) *Users {
	next := &Users{accounts: u.accounts.With(accounts), decoy: u.decoy}
	last := ""
	for name, a := range accounts {
		if a.hasSlowHash() && name > last {
			next.decoy = a.hash
			last = name
		}
	}
	return next
}

// hasSlowHash reports whether the account exists and its password was not generated.
func (a *account) hasSlowHash() bool {
	if a == nil {
		return false
	}
	_, generated := a.hash.(generatedHash)
	return !generated
}

// digest returns the value that a.verified holds if the password is correct.
func (a *account) digest(password string) []byte {
	mac := hmac.New(sha256.New, a.key[:])
	_, _ = io.WriteString(mac, password)
	return mac.Sum(nil)
}

// isCached reports whether the password is already known to be correct.
func (a *account) isCached(password string) bool {
	known := a.verified.Load()
	return known != nil && hmac.Equal(a.digest(password), *known)
}

// settingAccount returns the account for an entry of the "users" setting. Its password is cached as correct from the start.
//
// The salt depends only on the name. With a random salt, every restart and every other node would appear to change the
// password, which would disconnect the user, or bring back a user who was removed.
func settingAccount(name, password string) (*account, error) {
	if err := errors.Join(checkName(name), checkPassword(password)); err != nil {
		return nil, err
	}
	salt := sha256.Sum256([]byte("leasemq user " + name))
	key, err := pbkdf2.Key(sha512.New, password, salt[:], settingIterations, sha512.Size)
	if err != nil {
		return nil, err
	}
	encode := base64.StdEncoding.EncodeToString
	a, err := newAccount(fmt.Sprintf("$7$%d$%s$%s", settingIterations, encode(salt[:]), encode(key)))
	if err != nil {
		return nil, err
	}
	a.verified.Store(new(a.digest(password)))
	return a, nil
}

func checkPassword(password string) error {
	if password == "" || len(password) > maxBcryptBytes {
		return fmt.Errorf("invalid password: use 1 to %d bytes", maxBcryptBytes)
	}
	return nil
}

// checkName returns an error if a password file cannot hold the user name. The error does not quote the name.
func checkName(name string) error {
	if name == "" || len(name) > maxNameBytes || strings.TrimSpace(name) != name ||
		name[0] == '#' || strings.ContainsAny(name, ":\r\n") {
		return fmt.Errorf("invalid user name: "+
			"use 1-%d bytes without colons, line breaks, surrounding spaces or a leading #", maxNameBytes)
	}
	return nil
}

// Line returns a password file entry for the user, with a bcrypt hash.
func Line(name, password string) (string, error) {
	if err := checkName(name); err != nil {
		return "", err
	}
	h, err := hashPassword(password)
	if err != nil {
		return "", err
	}
	return name + ":" + h, nil
}

// hashPassword returns a bcrypt hash of the password.
func hashPassword(password string) (string, error) {
	if err := checkPassword(password); err != nil {
		return "", err
	}
	h, err := bcrypt.GenerateFromPassword([]byte(password), bcrypt.DefaultCost)
	return string(h), err
}

// Generate returns a password with at least 128 random bits, and the password file entry that gives it to the user. Such a
// password cannot be guessed, so the entry has a fast hash.
func Generate(name string) (password, line string, err error) {
	if err := checkName(name); err != nil {
		return "", "", err
	}
	password, h := generatePassword()
	return password, name + ":" + h, nil
}

// generatePassword is like [Generate], but returns only the hash instead of a password file entry.
func generatePassword() (password, hash string) {
	password = rand.Text()
	sum := sha256.Sum256([]byte(password))
	return password, generatedPrefix + base64.RawStdEncoding.EncodeToString(sum[:])
}

// Len returns the number of users.
func (u *Users) Len() int { return u.accounts.Len() }

// Names returns the sorted names of the users.
func (u *Users) Names() []string { return slices.Sorted(maps.Keys(maps.Collect(u.accounts.All()))) }

// Verify reports whether the user's password is correct. It blocks while computing the hash.
func (u *Users) Verify(name, password string) bool {
	if len(password) > maxPasswordBytes {
		return false
	}
	if u.matchesGenerated(name, password) {
		return true
	}
	a := u.accounts.Get(name)
	if !a.hasSlowHash() {
		if u.decoy != nil {
			u.decoy.matches(password)
		}
		return false
	}
	if a.isCached(password) {
		return true
	}
	if !a.matches(password) {
		return false
	}
	a.verified.Store(new(a.digest(password)))
	return true
}

// matchesGenerated reports whether the password is the one that was generated for the user. It computes the hash even if
// there is no such user.
func (u *Users) matchesGenerated(name, password string) bool {
	var h generatedHash
	found := false
	if a := u.accounts.Get(name); a != nil {
		h, found = a.hash.(generatedHash)
	}
	return h.matches(password) && found
}

// hashMemory returns the KiB of memory that Verify may need for the user. It is 0 unless the hash is Argon2.
func (u *Users) hashMemory(name string) int64 {
	h := u.decoy
	if a := u.accounts.Get(name); a.hasSlowHash() {
		h = a.hash
	}
	argon, _ := h.(argonHash)
	return int64(argon.memory)
}

func parseHash(s string) (hash, error) {
	switch {
	case strings.HasPrefix(s, generatedPrefix):
		return parseGenerated(s)
	case strings.HasPrefix(s, "$2"):
		return parseBcrypt(s)
	case strings.HasPrefix(s, "$argon2id$"):
		return parseArgon(s)
	case strings.HasPrefix(s, "$6$"), strings.HasPrefix(s, "$7$"):
		return parseMosquitto(s)
	}
	return nil, errors.New("unsupported hash format: use bcrypt, argon2id or mosquitto_passwd")
}

const (
	generatedPrefix   = "$generated$"
	minGeneratedBytes = 26 // base32 characters that hold 128 bits
)

// generatedHash is the SHA-256 hash of a password from Generate. The password is random, so it needs no salt.
type generatedHash [sha256.Size]byte

func parseGenerated(s string) (hash, error) {
	sum, err := base64.RawStdEncoding.DecodeString(s[len(generatedPrefix):])
	if err != nil || len(sum) != sha256.Size {
		return nil, errors.New("the hash of the generated password is malformed")
	}
	return generatedHash(sum), nil
}

// matches refuses a password that Generate cannot have returned, so that a handwritten entry cannot exempt an ordinary
// password from throttling.
func (h generatedHash) matches(password string) bool {
	if len(password) < minGeneratedBytes || len(password) > maxPasswordBytes {
		return false
	}
	sum := sha256.Sum256([]byte(password))
	return subtle.ConstantTimeCompare(sum[:], h[:]) == 1 &&
		strings.Trim(password, "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567") == ""
}

type bcryptHash []byte

func parseBcrypt(s string) (hash, error) {
	cost, err := bcrypt.Cost([]byte(s))
	if err != nil || len(s) != 60 {
		return nil, errors.New("the bcrypt hash is malformed")
	}
	if cost > maxBcryptCost {
		return nil, fmt.Errorf("the bcrypt hash has cost %d, above the limit of %d", cost, maxBcryptCost)
	}
	return bcryptHash(s), nil
}

func (h bcryptHash) matches(password string) bool {
	return len(password) <= maxBcryptBytes && bcrypt.CompareHashAndPassword(h, []byte(password)) == nil
}

type argonHash struct {
	memory, time uint32
	threads      uint8
	salt, key    []byte
}

func parseArgon(s string) (hash, error) {
	malformed := errors.New("the argon2id hash is malformed")
	parts := strings.Split(s, "$")
	if len(parts) != 6 || parts[2] != fmt.Sprintf("v=%d", argon2.Version) {
		return nil, malformed
	}
	var h argonHash
	if n, err := fmt.Sscanf(parts[3], "m=%d,t=%d,p=%d", &h.memory, &h.time, &h.threads); n != 3 || err != nil {
		return nil, malformed
	}
	tooLow := h.memory < 8 || h.time < 1 || h.threads < 1
	tooHigh := h.memory > maxArgonMemory || h.time > maxArgonTime || h.threads > maxArgonThreads
	if tooLow || tooHigh {
		return nil, fmt.Errorf("argon2id parameters out of range: use 8-%d KiB, 1-%d passes and 1-%d threads",
			maxArgonMemory, maxArgonTime, maxArgonThreads)
	}
	var err error
	if h.salt, err = base64.RawStdEncoding.DecodeString(parts[4]); err != nil || len(h.salt) < 8 {
		return nil, malformed
	}
	h.key, err = base64.RawStdEncoding.DecodeString(parts[5])
	if err != nil || len(h.key) < minArgonKey || len(h.key) > maxArgonKey {
		return nil, malformed
	}
	return h, nil
}

func (h argonHash) matches(password string) bool {
	key := argon2.IDKey([]byte(password), h.salt, h.time, h.memory, h.threads, uint32(len(h.key)))
	return subtle.ConstantTimeCompare(key, h.key) == 1
}

// mosquittoHash is a hash written by mosquitto_passwd. There are two formats:
//   - $7$ITERATIONS$SALT$KEY uses PBKDF2 with SHA-512.
//   - The older $6$SALT$KEY is the SHA-512 hash of the password and salt.
type mosquittoHash struct {
	iterations int // 0 for the $6$ format
	salt, key  []byte
}

func parseMosquitto(s string) (hash, error) {
	malformed := errors.New("the mosquitto_passwd hash is malformed")
	var h mosquittoHash
	form, rest, _ := strings.Cut(s[1:], "$")
	if form == "7" {
		count, after, _ := strings.Cut(rest, "$")
		n, err := strconv.Atoi(count)
		if err != nil || n < 1 {
			return nil, malformed
		}
		if n > maxMosquittoIterations {
			return nil, fmt.Errorf("the mosquitto_passwd hash has %d iterations, above the limit of %d",
				n, maxMosquittoIterations)
		}
		h.iterations = n
		rest = after
	}
	salt, key, _ := strings.Cut(rest, "$")
	var err error
	if h.salt, err = base64.StdEncoding.DecodeString(salt); err != nil || len(h.salt) < 8 {
		return nil, malformed
	}
	if h.key, err = base64.StdEncoding.DecodeString(key); err != nil || len(h.key) != sha512.Size {
		return nil, malformed
	}
	return h, nil
}

func (h mosquittoHash) matches(password string) bool {
	if h.iterations == 0 {
		key := sha512.Sum512(append([]byte(password), h.salt...))
		return subtle.ConstantTimeCompare(key[:], h.key) == 1
	}
	key, err := pbkdf2.Key(sha512.New, password, h.salt, h.iterations, len(h.key))
	return err == nil && subtle.ConstantTimeCompare(key, h.key) == 1
}
