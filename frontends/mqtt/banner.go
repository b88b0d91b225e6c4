package mqtt

import "github.com/leasemq/broker/frontends/push"

// Banner lists the frontend's addresses for the startup banner.
func (p *Plugin) Banner(addrs map[string]string) []string {
	return push.Banner(p.Name(), "/mqtt", addrs)
}
