package openwire

import (
	"time"

	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/push"
)

// Config is the openwire section of the configuration.
type Config struct {
	Listen         string `yaml:"listen" address:"plain" optin:":61616" doc:"Address of the TCP listener, as HOST:PORT or :PORT. If frontends names openwire and no address is set, the default is :61616."`
	TLSListen      string `yaml:"tls_listen" address:"tls" doc:"Address of the TLS listener. Requires tls.cert_file. Empty disables it."`
	MaxConnections int    `yaml:"max_connections" min:"1" max:"1000000" doc:"Maximum number of connections per listener."`

	destination.Config `yaml:",inline"`

	MaxBody       int64         `yaml:"max_body" unit:"bytes" min:"1KiB" max:"16MiB" doc:"Maximum size of a message body, after decompression."`
	MaxInactivity time.Duration `yaml:"max_inactivity" min:"0s" max:"1h" doc:"Time without data after which a connection is closed. The lower of this value and the client's applies. 0 disables keep-alives."`
}

func defaultConfig() Config {
	return Config{
		MaxConnections: 10_000,
		Config:         destination.DefaultConfig(100_000, 64<<20),
		MaxBody:        16 << 20,
		MaxInactivity:  30 * time.Second,
	}
}

func (c *Config) listeners() push.Config {
	return push.Config{Listen: c.Listen, TLSListen: c.TLSListen, MaxConnections: c.MaxConnections}
}
