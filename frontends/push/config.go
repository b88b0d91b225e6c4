package push

import (
	"errors"
	"fmt"
	"path"
	"strings"

	"github.com/leasemq/broker/plugins"
)

// Config holds the listener settings that all push protocols share. Embed it in the protocol's configuration
// with the tag `yaml:",inline"`.
type Config struct {
	Listen         string   `yaml:"listen" address:"plain" doc:"Address of the TCP listener, as HOST:PORT or :PORT."`
	WSListen       string   `yaml:"ws_listen" address:"plain" doc:"Address of the WebSocket listener. Empty disables it."`
	TLSListen      string   `yaml:"tls_listen" address:"tls" doc:"Address of the TLS listener. Requires tls.cert_file. Empty disables it."`
	WSTLSListen    string   `yaml:"ws_tls_listen" address:"tls" doc:"Address of the listener for WebSocket over TLS. Requires tls.cert_file. Empty disables it."`
	WSOrigins      []string `yaml:"ws_origins" doc:"Origin hosts allowed to open WebSocket connections in addition to the broker's own host, such as *.example.org or localhost:3000. A host without a port matches any port."`
	MaxConnections int      `yaml:"max_connections" min:"1" max:"1000000" doc:"Maximum number of connections per listener."`
}

// Listeners returns the four listeners of the named protocol: NAME, NAME_tls, NAME_ws and NAME_ws_tls.
func (c *Config) Listeners(name string) []plugins.Listener {
	return []plugins.Listener{
		{Name: name, Address: c.Listen, UsesAuth: true, ConfirmsPrimary: true},
		{Name: name + "_tls", Address: c.TLSListen, UsesAuth: true, ConfirmsPrimary: true, TLS: true},
		{Name: name + "_ws", Address: c.WSListen, UsesAuth: true, ConfirmsPrimary: true},
		{Name: name + "_ws_tls", Address: c.WSTLSListen, UsesAuth: true, ConfirmsPrimary: true, TLS: true},
	}
}

// Check validates the patterns in WSOrigins. The section name, such as "mqtt", is used in error messages.
func (c *Config) Check(section string) error {
	var errs []error
	for _, origin := range c.WSOrigins {
		if _, err := path.Match(origin, ""); err != nil || strings.Contains(origin, "/") {
			errs = append(errs, fmt.Errorf("%s.ws_origins: %q is not a host such as *.example.org or localhost:8080", section, origin))
		}
	}
	return errors.Join(errs...)
}
