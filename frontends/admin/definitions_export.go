package admin

import (
	"context"
	"encoding/json/jsontext"
	"errors"
	"maps"
	"math"
	"net/http"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/plugins"
)

const definitionsVersion = 1 // of the format of a DefinitionsFile

// definitionFiles exports and imports a DefinitionsFile.
type definitionFiles struct {
	definitionsAPI
	server    *Server
	exporters map[string]plugins.Exporter
}

func (d definitionFiles) export(a *backend, r *http.Request) (adminapi.DefinitionsFile, error) {
	f := adminapi.DefinitionsFile{
		Version:  definitionsVersion,
		Users:    d.exportUsers(),
		Policies: d.exportPolicies(),
		Plugins:  map[string][]jsontext.Value{},
	}
	f.KeyUsers = map[string]string{}
	for _, e := range d.store.List(definitions.KindAccessKey) {
		f.AccessKeys = append(f.AccessKeys, e.Name)
		if user := definitions.KeyUser(e); user != e.Name {
			f.KeyUsers[e.Name] = user
		}
	}
	for _, e := range d.store.List(definitions.KindPermission) {
		p := apiPermission(e)
		p.Source = nil
		f.Permissions = append(f.Permissions, p)
	}
	for _, e := range d.store.List(definitions.KindQuota) {
		q := apiQuota(e)
		q.Source = nil
		f.Quotas = append(f.Quotas, q)
	}
	for name, exporter := range d.exporters {
		objects, err := exporter.Export(r.Context())
		if err != nil {
			return adminapi.DefinitionsFile{}, err
		}
		for _, object := range objects {
			f.Plugins[name] = append(f.Plugins[name], object)
		}
	}
	names, err := a.client.Queues(r.Context(), "", "", math.MaxInt32)
	if err != nil {
		return adminapi.DefinitionsFile{}, err
	}
	for _, name := range names {
		if err := exportQueue(r.Context(), &f, a, name); err != nil && !errors.Is(err, core.ErrNoQueue) {
			return adminapi.DefinitionsFile{}, err
		}
	}
	var next string
	if f.Schedules, next, err = a.exportSchedules(r.Context(), ""); next != "" {
		callerOf(r).alternative = exportStream{server: d.server, request: r, file: f, next: next}
	}
	return f, err
}

func (d definitionFiles) exportUsers() (users []adminapi.User) {
	names := map[string]bool{}
	for _, kind := range userKinds {
		for _, e := range d.store.List(kind) {
			names[e.Name] = true
		}
	}
	for _, name := range slices.Sorted(maps.Keys(names)) {
		u := d.user(name)
		u.Source = nil
		u.RoleSource = nil
		u.DisabledAs = ""
		u.Version = 0
		users = append(users, u)
	}
	return users
}

// exportPolicies raises orders where the precedence depends on the position in a configuration file. Imported policies
// with equal orders are sorted by name.
func (d definitionFiles) exportPolicies() []adminapi.Policy {
	list := d.shownPolicies()
	for i := range list {
		p := &list[i]
		p.Source = nil
		if i == 0 {
			continue
		}
		p.Order = max(p.Order, list[i-1].Order)
		if p.Order == list[i-1].Order && p.Name < list[i-1].Name {
			p.Order++
		}
	}
	return list
}

// isReserved reports whether a queue belongs to a session or a plugin.
func isReserved(c *core.Client, queue string) bool {
	return c.ReservedQueue(queue) || c.Guard(queue).Reserved
}

// exportQueue adds a queue and its bindings, unless the queue belongs to a session, a connection or a plugin.
func exportQueue(ctx context.Context, f *adminapi.DefinitionsFile, a *backend, name string) error {
	if isReserved(a.client, name) {
		return nil
	}
	authors, err := a.engine.Authors(name)
	if err != nil {
		return err
	}
	q, err := a.client.Queue(ctx, name)
	c := q.Config
	if err != nil || c.Kind == settings.KindMemory || c.OrphanExpiry != 0 {
		return err
	}
	bindings, err := a.client.Bindings(ctx, name, "", core.MaxQueueBindings)
	if err != nil {
		return err
	}
	// Read the authors twice, so that a rule or binding that is added or removed meanwhile does not pass for the operator's.
	later, err := a.engine.Authors(name)
	if err != nil {
		return err
	}
	maps.Copy(authors.Rules, later.Rules)
	maps.Copy(authors.Bindings, later.Bindings)
	var ruleUsers []adminapi.RuleUser
	for _, to := range c.Destinations(name) {
		if user := authors.Rules[to]; user != nil {
			ruleUsers = append(ruleUsers, adminapi.RuleUser{Queue: to.Queue, Filter: to.Filter, User: *user})
		}
	}
	own := queuesettings.Own(c)
	if c.KindPolicy != "" {
		own[enumName(c.Kind, kindNames)] = true
	}
	f.Queues = append(f.Queues, adminapi.QueueDefinition{
		Name:           name,
		Settings:       own,
		RuleUsers:      ruleUsers,
		Creator:        authors.Creator,
		Defaults:       queuesettings.SpecialDefaults(c),
		KindPolicy:     c.KindPolicy,
		AutoCreated:    c.AutoCreated,
		ForDeadLetters: c.ForDeadLetters,
		DiscardIdle:    c.DiscardIdle,
		Paused:         c.Paused(),
	})
	for _, b := range bindings {
		out := adminapi.BindingDefinition{
			BindRequest: adminapi.BindRequest{Filter: b.Filter, Queue: name, Selector: b.Options.Selector},
			Users:       authors.Bindings[b.Filter],
		}
		if b.Origin != core.OriginCore && b.Origin != core.OriginAdmin {
			out.Origin = enumName(b.Origin, originNames)
		}
		f.Bindings = append(f.Bindings, out)
	}
	return nil
}
