package node

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

// updateDigests recomputes the hashes of the settings that are not replicated. Cluster nodes compare these hashes
// to detect differences in their configurations.
//
// Each hash is an HMAC keyed with the cluster secret, so it cannot be used to test guesses of a password or key.
func (n *Node) updateDigests(admin configs.Admin) {
	// A witness serves no clients, so it uses the access settings only to authenticate admin requests. If its admin API
	// requires no authentication, the witness has no settings worth comparing.
	witness := n.config.Cluster.Witness
	nothingToCompare := witness && !admin.AuthRequired()
	if !n.config.Clustered() || nothingToCompare {
		return
	}
	digests := map[string]string{}
	add := func(setting string, entries []string) { digests[setting] = n.digest(setting, entries) }
	var tokens []string
	for _, t := range admin.Tokens {
		tokens = append(tokens, t.Name+":"+t.Role+":"+string(t.Secret))
	}
	add("admin.tokens", tokens)
	declared := n.declared.current.Load()
	if len(declared.byName) > 0 && !witness && n.config.Cluster.Shard == core.HomeShard {
		add("queues", []string{declared.version.Digest})
	}
	if names := anonymousListeners(n.config); len(names) > 0 && !witness {
		add("allow_anonymous", names)
	}
	for p, source := range pluginhost.Implementing[plugins.AccessSource](n.plugins.Running()) {
		_ = p.Do("AccessSettings", func() { // fails only after a panic, which p.Do logs
			if setting, entries := source.AccessSettings(); len(entries) > 0 {
				add(setting, entries)
			}
		})
	}
	n.digests.Store(digests)
}

func (n *Node) digest(setting string, entries []string) string {
	mac := hmac.New(sha256.New, n.files.secret)
	fmt.Fprintf(mac, "access digest %q %q", setting, slices.Sorted(slices.Values(entries)))
	return hex.EncodeToString(mac.Sum(nil)[:8])
}

// accessDigests returns the result of the latest updateDigests call, or nil.
func (n *Node) accessDigests() map[string]string {
	digests, _ := n.digests.Load().(map[string]string)
	return digests
}
