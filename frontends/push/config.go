package push

import (
	"github.com/leasemq/broker/plugins"
)

// Config holds the listener settings that all push protocols share. Embed it in the protocol's configuration
// with the tag `yaml:",inline"`.
type Config struct {
	Listen         string `yaml:"listen" address:"plain" doc:"Address of the TCP listener, as HOST:PORT or :PORT."`
	WSListen       string `yaml:"ws_listen" address:"plain" doc:"Address of the WebSocket listener. Empty disables it."`
	TLSListen      string `yaml:"tls_listen" address:"tls" doc:"Address of the TLS listener. Requires tls.cert_file. Empty disables it."`
	WSTLSListen    string `yaml:"ws_tls_listen" address:"tls" doc:"Address of the listener for WebSocket over TLS. Requires tls.cert_file. Empty disables it."`
	MaxConnections int    `yaml:"max_connections" min:"1" max:"1000000" doc:"Maximum number of connections per listener."`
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
