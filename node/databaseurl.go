package node

import (
	"os"
	"regexp"
	"strings"
	"sync"

	"github.com/leasemq/broker/cluster/replica"
	"github.com/leasemq/broker/configs"
)

const databaseURLKey = "cluster.database_url"

// urlPassword matches a password after the user name or in a parameter. Its groups hold the surrounding text.
var urlPassword = regexp.MustCompile(`^(\w+://[^:@/]*):[^@/]*(@)|([?&]password=)[^&]*`)

// databaseURL holds the value of cluster.database_url. Only its password can change while the node runs.
type databaseURL struct {
	config configs.Config // as of the start

	mu      sync.Mutex
	current string
}

func isDatabaseURLFile(f configs.File) bool { return strings.HasPrefix(f.Setting.Key, databaseURLKey) }

// adopt uses the URL in c from now on, if it is valid and differs at most in its password. It reports whether it does.
func (d *databaseURL) adopt(c configs.Config) bool {
	withoutPassword := func(url configs.Secret) string { return urlPassword.ReplaceAllString(string(url), "$1$2$3") }
	url := c.Cluster.DatabaseURL
	if url == "" || withoutPassword(url) != withoutPassword(d.config.Cluster.DatabaseURL) {
		return false
	}
	if _, err := replica.DatabaseAddress(string(url)); err != nil {
		return false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.current = string(url)
	return true
}

// adoptFile is like adopt for the URL in a file.
func (d *databaseURL) adoptFile(f configs.File) bool {
	if info, err := os.Stat(f.Path); err != nil || !info.Mode().IsRegular() { // reading a pipe again could block
		return false
	}
	c, err := d.config.Reread(f)
	return err == nil && d.adopt(c)
}

// refresh rereads the URL's file, if there is one, and returns the URL that was adopted last. A missing or half-written
// file therefore changes nothing.
func (d *databaseURL) refresh() string {
	for _, f := range d.config.Files() {
		if isDatabaseURLFile(f) {
			d.adoptFile(f)
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.current
}
