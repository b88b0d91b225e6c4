package node

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/textfile"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

// definedFiles holds the definitions in the last valid version of a node's files and settings.
type definedFiles definitions.Files

// ReadDefinitions returns the definitions in a broker's configuration and its files, for 'broker definitions apply'. The
// configuration must have passed [Check].
func ReadDefinitions(c configs.Config, list []plugins.Plugin) (definitions.Files, error) {
	if c.Cluster.Witness {
		return nil, errors.New("this is the configuration of a witness, which has no definitions; use that of a broker")
	}
	s, err := pluginhost.New(c, list, slog.Default())
	if err != nil {
		return nil, err
	}
	defined := definedFiles{}
	if err := defined.load(c, s); err != nil {
		return nil, err
	}
	return definitions.Files(defined), nil
}

// load reads the given kinds from c and its files, or all kinds if none is given. A kind that fails keeps its entries.
func (d definedFiles) load(c configs.Config, s *pluginhost.Set, kinds ...definitions.Kind) (errs error) {
	if len(kinds) == 0 {
		kinds = definitions.Kinds()
	}
	for _, kind := range kinds {
		entries, err := d.read(c, s, kind)
		if i := slices.IndexFunc(entries, func(e definitions.Entry) bool { return !utf8.ValidString(e.Name) }); i >= 0 {
			err = fmt.Errorf("%s: %s: the name is not valid UTF-8", entries[i].Source, entries[i].Key)
		}
		if err == nil {
			d[kind] = entries
		}
		errs = errors.Join(errs, err)
	}
	return errs
}

func (d definedFiles) read(c configs.Config, s *pluginhost.Set, kind definitions.Kind) ([]definitions.Entry, error) {
	inEffect := d[kind] != nil && !c.Clustered()
	switch kind {
	case definitions.KindUser:
		entries, err := readCredentials(c, s, kind, "users")
		if err == nil && entries == nil && inEffect {
			err = errors.New("users_file: disabling authentication requires a restart")
		}
		return entries, err
	case definitions.KindAccessKey:
		entries, err := readCredentials(c, s, kind, "sqs.access_keys")
		if err == nil && entries == nil && inEffect {
			err = errors.New("sqs.access_keys: cannot remove the last key without a restart; " +
				"to revoke it now, change its secret")
		}
		return entries, err
	case definitions.KindPermission:
		return readPermissions(c)
	case definitions.KindRole:
		return roleEntries(c), nil
	case definitions.KindQuota:
		return quotaEntries(c), nil
	case definitions.KindPolicy:
		return policyEntries(c), nil
	case definitions.KindPolicyOrder:
		return policyOrderEntries(c), nil
	}
	return nil, nil
}

// hasEntriesFrom reports whether a file defines any entry of a kind.
func (d definedFiles) hasEntriesFrom(kind definitions.Kind, path string) bool {
	return slices.ContainsFunc(d[kind], func(e definitions.Entry) bool { return e.Source.File == path })
}

func fileEntry(kind definitions.Kind, name, file string, value any) definitions.Entry {
	return definitions.Entry{
		Key:    definitions.Key{Kind: kind, Name: name},
		Value:  definitions.Encode(value),
		Source: definitions.Source{File: file},
	}
}

// settingSource names the place where a setting, or the settings of a section, can be edited.
func settingSource(c configs.Config, key string) string {
	file := c.FileOf(key)
	if file == "" {
		return "the setting " + key
	}
	absolute, _ := filepath.Abs(file) // the reader does not know the broker's working directory
	return cmp.Or(absolute, file)
}

// readCredentials also asks a disabled frontend, so that turning it off removes no credentials.
func readCredentials(
	c configs.Config, s *pluginhost.Set, kind definitions.Kind, setting string,
) ([]definitions.Entry, error) {
	p, store := s.CredentialStore(kind)
	if p == nil {
		return nil, nil
	}
	var credentials map[string]plugins.Credential
	err := p.Call("ReadCredentials", func() (err error) {
		credentials, err = store.ReadCredentials(cmp.Or(c.Section(p.Name()), p.Impl().Config()))
		return err
	})
	if err != nil || credentials == nil {
		return nil, err
	}
	entries := make([]definitions.Entry, 0, len(credentials))
	source := settingSource(c, setting)
	for name, credential := range credentials {
		var value any = definitions.User{Hash: credential.Secret}
		if kind == definitions.KindAccessKey {
			value = definitions.NewAccessKey(name, credential.User, credential.Secret)
		}
		entries = append(entries, fileEntry(kind, name, cmp.Or(credential.File, source), value))
	}
	return entries, nil
}

func readPermissions(c configs.Config) ([]definitions.Entry, error) {
	path := c.ACLFile
	if path == "" {
		return nil, nil
	}
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return nil, fmt.Errorf("acl_file: %s is not a file", path)
	}
	text, err := textfile.Read(path, textfile.MaxBytes)
	if err == nil {
		err = c.CheckACL(text)
	}
	if err != nil {
		return nil, fmt.Errorf("acl_file: %w", err)
	}
	sections, err := access.Split(bytes.NewReader(text))
	if err != nil {
		return nil, fmt.Errorf("acl_file: %s: %w", path, err)
	}
	entries := make([]definitions.Entry, 0, len(sections))
	for name, s := range sections {
		permission := definitions.Permission{Rules: s.Rules, Members: s.Members}
		entries = append(entries, fileEntry(definitions.KindPermission, name, path, permission))
	}
	return entries, nil
}

// roleEntries gives a subject that is listed more than once its highest role.
func roleEntries(c configs.Config) []definitions.Entry {
	entries := map[string]definitions.Entry{}
	source := settingSource(c, "admin.roles")
	grant := func(role string, subjects []string) {
		for _, name := range subjects {
			entries[name] = fileEntry(definitions.KindRole, name, source, definitions.Role{Role: role})
		}
	}
	grant("monitor", c.Admin.Roles.Monitor)
	grant("operator", c.Admin.Roles.Operator)
	grant("admin", c.Admin.Roles.Admin)
	return slices.Collect(maps.Values(entries))
}

func quotaEntries(c configs.Config) (entries []definitions.Entry) {
	limited := func(limit int64) *int64 {
		if limit == 0 {
			return nil
		}
		return &limit
	}
	q := c.Quotas
	source := settingSource(c, "quotas")
	general := definitions.Quota{
		Connections: limited(q.Connections), Queues: limited(q.Queues), Subscriptions: limited(q.Subscriptions),
		RetainedSize: limited(q.RetainedSize), PublishRate: limited(q.PublishRate), Fanout: q.Fanout,
	}
	if general != (definitions.Quota{}) { // otherwise, the API can set the default
		entries = append(entries, fileEntry(definitions.KindQuota, defaultQuota, source, general))
	}
	for _, u := range q.Users {
		entries = append(entries, fileEntry(definitions.KindQuota, u.Name, source, definitions.Quota{
			Connections: u.Connections, Queues: u.Queues, Subscriptions: u.Subscriptions,
			RetainedSize: u.RetainedSize, PublishRate: u.PublishRate, Fanout: u.Fanout,
		}))
	}
	return entries
}

func policyEntries(c configs.Config) (entries []definitions.Entry) {
	for i, name := range configs.PolicyNames(c.Policies) {
		p := c.Policies[i]
		source := settingSource(c, "policies")
		entries = append(entries, fileEntry(definitions.KindPolicy, name, source, definitions.Policy{
			Match: p.Match, ApplyTo: p.ApplyTo, Settings: definitions.Encode(queuesettings.Declared(p.Queue)),
		}))
	}
	return entries
}

func policyOrderEntries(c configs.Config) (entries []definitions.Entry) {
	names := slices.Concat([]string{""}, configs.PolicyNames(c.Policies), []string{""})
	source := settingSource(c, "policies")
	for i := 1; i < len(names)-1; i++ {
		neighbors := definitions.PolicyOrder{After: names[i-1], Before: names[i+1]}
		entries = append(entries, fileEntry(definitions.KindPolicyOrder, names[i], source, neighbors))
	}
	return entries
}

// syncFiles passes the definitions in the node's files to their store. Only a standalone broker puts them into effect.
func (n *Node) syncFiles() {
	n.definitions.SetFiles(definitions.Files(n.files.defined))
	if !n.config.Clustered() {
		ctx, cancel := context.WithTimeout(n.ctx, syncFilesTimeout)
		defer cancel()
		_ = n.definitions.Sync(ctx) // the next reload or start tries again
		n.definitions.RetireFormerHolders(ctx)
	}
}

// syncFilesTimeout limits how long a reload waits for another write of definitions.
const syncFilesTimeout = 5 * time.Second

// withReloadedACL returns next with the acl_file that a reload reads. A standalone broker keeps the path that it was
// started with, because it cannot turn the ACL off while it runs.
func withReloadedACL(started, next configs.Config) configs.Config {
	if !started.Clustered() {
		next.ACLFile = started.ACLFile
	}
	return next
}
