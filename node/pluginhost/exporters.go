package pluginhost

import (
	"context"

	"github.com/leasemq/broker/plugins"
)

// Exporters returns the enabled plugins that export definitions, by name.
func (s *Set) Exporters() map[string]plugins.Exporter {
	exporters := map[string]plugins.Exporter{}
	for p, e := range Implementing[plugins.Exporter](s.enabled) {
		exporters[p.name] = guardedExporter{p, e}
	}
	return exporters
}

// guardedExporter wraps a plugin's Exporter. If one of its methods panics, the caller gets an error instead.
type guardedExporter struct {
	plugin *Plugin
	inner  plugins.Exporter
}

func (g guardedExporter) Export(ctx context.Context) (objects [][]byte, err error) {
	err = g.plugin.Call("Export", func() (err error) {
		objects, err = g.inner.Export(ctx)
		return err
	})
	return objects, err
}

func (g guardedExporter) Import(
	ctx context.Context, object []byte, dryRun bool,
) (changes, warnings []string, err error) {
	err = g.plugin.Call("Import", func() (err error) {
		changes, warnings, err = g.inner.Import(ctx, object, dryRun)
		return err
	})
	return changes, warnings, err
}
