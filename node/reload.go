package node

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/node/internal/filewatch"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

// reloadState tracks which settings and files are in effect.
type reloadState struct {
	reloadable map[string]bool                 // keys of the settings that a reload applies
	startSums  map[string]filewatch.Sum        // the files at startup
	paths      atomic.Pointer[[]string]        // the paths of the files below, for reading without mu
	queues     atomic.Pointer[[]configs.Queue] // applied.Queues, for reading without mu
	revoked    atomic.Pointer[[]string]        // see Node.revokedListeners
	problems   problems
	database   *databaseURL

	mu sync.Mutex // held during a reload or a reset
	// applied holds the settings in effect. A changed file is applied together with these settings, so that it cannot
	// bring in an unfinished edit of the configuration file.
	applied     configs.Config
	files       []configs.File           // the watched files
	sums        map[string]filewatch.Sum // each file as it was last loaded or rejected
	needRestart []string                 // keys of the restart-only settings that the last reload found changed
}

// start records the configuration at startup. Call it before reading the files, so that no change is missed.
func (r *reloadState) start(c configs.Config, s *pluginhost.Set) {
	reloads := map[string]bool{"": true} // by section; the empty name stands for the node's own settings
	for p := range pluginhost.Implementing[plugins.Reloader](s.All()) {
		e, optional := p.Impl().(plugins.Enabler)
		reloads[p.Name()] = !optional || e.Enabled()
	}
	for p := range pluginhost.Implementing[plugins.CredentialStore](s.All()) {
		reloads[p.Name()] = true
	}
	r.reloadable = map[string]bool{}
	for _, f := range c.Fields() {
		r.reloadable[f.Key] = f.Reload && reloads[f.Section]
	}
	r.reloadable["acl_file"] = c.Clustered() // see withReloadedACL
	r.database = &databaseURL{config: c.With(), current: string(c.Cluster.DatabaseURL)}
	r.revoked.Store(new([]string))
	r.setApplied(c.With())
	r.startSums = filewatch.Read(r.watched())
	r.sums = maps.Clone(r.startSums)
}

func (r *reloadState) watched() []string { return *r.paths.Load() }

func (r *reloadState) setApplied(c configs.Config) {
	r.applied = c
	r.queues.Store(&c.Queues)
	r.files = slices.DeleteFunc(c.Files(), func(f configs.File) bool {
		return !r.reloadable[f.Setting.Key] && !RereadsFiles(f.Setting) && !isClusterFile(f)
	})
	var paths []string
	for _, f := range r.files {
		paths = append(paths, f.Path)
	}
	r.paths.Store(&paths)
}

// RereadsFiles reports whether a running node applies changes to the files that a setting names, although a change of
// the setting itself needs a restart.
func RereadsFiles(setting configs.Field) bool {
	return setting.Key == "acl_file" || isTLSFile(configs.File{Setting: setting})
}

func isTLSFile(f configs.File) bool {
	return f.Setting.Key == "listeners" || strings.HasPrefix(f.Setting.Key, "tls.")
}

// isClusterFile reports whether f holds a credential for the traffic between nodes. Such a file needs a restart, because
// connections that were authenticated with the old secret would stay open. A new database password is the exception.
func isClusterFile(f configs.File) bool { return strings.HasPrefix(f.Setting.Key, "cluster.") }

// merge returns the settings that are in effect after a reload of c in which the given sections failed. It also returns
// the keys that change, and those that need a restart.
func (r *reloadState) merge(
	c configs.Config, failed map[string]bool,
) (applied configs.Config, changed, needRestart []string) {
	applied = r.applied.With()
	for _, f := range applied.Fields() {
		switch differs := f.Differs(applied, c); {
		case f.Key == databaseURLKey && differs && r.database.adopt(c):
			applied.Adopt(f, c)
			changed = append(changed, f.Key)
		case !r.reloadable[f.Key] && differs:
			needRestart = append(needRestart, f.Key)
		case r.reloadable[f.Key] && !failed[f.Section]:
			applied.Adopt(f, c)
			if differs {
				changed = append(changed, f.Key)
			}
		}
	}
	return applied, changed, needRestart
}

// withClusterFiles adds to keys the settings whose files have changed and need a restart. It applies a new
// password for the database.
func (r *reloadState) withClusterFiles(keys []string) []string {
	for _, f := range r.files {
		if isDatabaseURLFile(f) && r.database.adoptFile(f) {
			continue
		}
		if isClusterFile(f) && r.sums[f.Path] != r.startSums[f.Path] && !slices.Contains(keys, f.Setting.Key) {
			keys = append(keys, f.Setting.Key)
		}
	}
	return keys
}

// reportRestart records and returns the keys of the changed settings and files that need a restart.
func (r *reloadState) reportRestart() (keys []string, changed bool) {
	keys = r.withClusterFiles(slices.Clone(r.needRestart))
	text := ""
	if keys != nil {
		text = "restart to apply " + strings.Join(keys, ", ")
	}
	return keys, r.problems.set("restart", text, keys...)
}

func (r *reloadState) reportFailure() {
	r.problems.set("reload", "the last reload failed: see the log, or run 'broker reload' again", "last reload")
}

// Reload validates c and, if it is valid, does the following:
//   - It rereads the TLS and ACL files from the paths that the node was started with.
//   - It passes each plugin its section of c.
//   - It applies the quotas, the admin roles and tokens, the policies, and the declared queues and bindings.
//   - It closes to anonymous clients the listeners that no longer allow them.
//
// Other settings in c do not take effect. A cluster node only compares the definitions in c with those of the cluster. The
// reload counts as confirmed, so it undoes everything that c no longer declares.
func (n *Node) Reload(c configs.Config) error {
	result, err := n.ReloadFrom(func() (*configs.Loaded, error) { return &configs.Loaded{Config: c}, nil }, true)
	if err == nil && len(result.Errors) > 0 {
		return fmt.Errorf("only part of the configuration was applied: %s", strings.Join(result.Errors, "; "))
	}
	return err
}

// ReloadFrom is like Reload for the configuration that load returns, and describes the outcome. If only a part of the
// configuration was applied, the result lists the errors. Unless it is confirmed, a reload leaves in effect what may be
// missing from the configuration by accident; see package declared.
func (n *Node) ReloadFrom(load func() (*configs.Loaded, error), confirmed bool) (result adminapi.Reloaded, err error) {
	r := &n.reloads
	sums := filewatch.Read(r.watched())
	loaded, err := load()
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil {
		result, err = n.reload(loaded.Config.With(), confirmed)
		err = loaded.Locate(err)
	}
	// Keep the error's text out of the audit log and the health details, because it could quote a secret.
	entry := audit.Entry{Kind: audit.Changed, Protocol: "admin", Action: "config.reload", Resource: "configuration"}
	if err == nil {
		maps.Copy(r.sums, sums)
		r.problems.clear()
	} else {
		r.reportFailure()
	}
	if err != nil || len(result.Errors) > 0 {
		entry.Reason = "some settings were not applied"
	}
	result.Node = n.config.Node.Name
	result.NeedRestart, _ = r.reportRestart()
	n.audit.Record(entry)
	return result, err
}

func (n *Node) checkReloaded(c configs.Config) error {
	s := n.plugins
	running := n.config
	// The node's size limit changes only at a restart.
	running.Queues = c.Queues
	running.Policies = c.Policies
	return errors.Join(
		c.Check(s.Frontends()),
		checkQueues(c, s.Policy()),
		checkPolicies(c, s),
		checkReservedNames(c, s),
		checkMessageSizes(running),
		checkLargeMessages(c),
	)
}

func (n *Node) reload(c configs.Config, confirmed bool) (result adminapi.Reloaded, err error) {
	for _, p := range n.plugins.All() {
		if n.config.Section(p.Name()) != nil && c.Section(p.Name()) == nil {
			return result, fmt.Errorf("the configuration has no section for plugin %s; start from Node.Config",
				p.Name())
		}
	}
	if err := n.checkReloaded(c); err != nil {
		return result, withConfigHints(c, err)
	}
	defer n.accessChanged() // even a reload that partly fails may have removed credentials
	failed, err := n.plugins.Reload(c.With())
	err = errors.Join(n.files.reloadCertificates(), n.readDefinitions(c, failed), err)

	r := &n.reloads
	var applied configs.Config
	applied, result.Changed, r.needRestart = n.mergeReloaded(c, failed)
	r.revoked.Store(new(n.revokedListeners(c)))
	r.setApplied(applied)
	n.logMalformedLines()
	n.logEffectsOfFiles(applied.Admin)
	n.access.setAdmin(applied.Admin) // tokens must not wait for the steps below, which may need a quorum

	n.syncFiles()
	n.logHints(configHints(c))
	result.Hints = n.files.defined.hints(c)
	err = errors.Join(err, n.reloadDeclarations(applied, confirmed, &result))
	result.Warnings = slices.Concat(n.definitionProblems(), n.malformedLines(), result.Warnings)
	if err != nil {
		result.Errors = append(strings.Split(err.Error(), "\n"), result.Errors...)
	}
	return result, err
}

// reloadDeclarations applies what c declares, if this node is responsible for that. It adds to the result what has changed,
// and what is not in effect.
func (n *Node) reloadDeclarations(c configs.Config, confirmed bool, result *adminapi.Reloaded) error {
	if t := n.term.Load(); t != nil {
		t.engine.PostponeDiscards()
		defer t.engine.ResumeDiscards()
	}
	edited := n.declared.set(c, n.plugins)
	t := n.declared.term.Load()
	if t == nil || !t.provisions() {
		result.Warnings = n.provisionedElsewhere(n.declared.current.Load(), edited)
		return nil
	}
	p, err := t.provision(n.ctx, occasion{reload: true, edited: edited, confirmed: confirmed})
	if p != nil {
		p.describe(result)
	}
	result.Errors = n.declared.problems.list()
	return err
}

// readDefinitions reads the definitions in c and its files. It marks the section of a plugin whose credentials are invalid as
// failed.
func (n *Node) readDefinitions(c configs.Config, failed map[string]bool) (errs error) {
	c = withReloadedACL(n.config, c)
	for _, kind := range definitions.Kinds() {
		err := n.files.defined.load(c, n.plugins, kind)
		if p, _ := n.plugins.CredentialStore(kind); p != nil && err != nil {
			failed[p.Name()] = true
		}
		errs = errors.Join(errs, err)
	}
	return errs
}

// malformedLines describes the lines of the password file that lock a user or are ignored.
func (n *Node) malformedLines() []string {
	_, store := n.plugins.CredentialStore(definitions.KindUser)
	if w, ok := store.(plugins.Warner); ok {
		return w.Warnings()
	}
	return nil
}

func (n *Node) logMalformedLines() {
	for _, problem := range n.malformedLines() {
		n.log.Warn("malformed line in the password file", "problem", problem)
	}
}

// provisionedElsewhere returns the warnings for a reload of a node that does not apply the declarations.
func (n *Node) provisionedElsewhere(d *declarations, edited bool) []string {
	nothingToApply := d.empty && !edited
	if nothingToApply || n.config.Cluster.Witness {
		return nil
	}
	return []string{fmt.Sprintf("queues, bindings and SNS topics change when the primary of shard %d reloads; "+
		"reload that node too", core.HomeShard)}
}

// accessChanged applies the admin tokens, the revocation lists and the settings of reloaded plugins to the clients that
// are already connected.
func (n *Node) accessChanged() {
	settings := n.reloads.applied.Admin
	n.access.setAdmin(settings)
	if t := n.term.Load(); t != nil {
		t.engine.Reauthorize()
	}
	n.updateDigests(settings)
	n.conns.closeRevoked(nil)
	n.access.closeWithoutLogins()
	if n.files.certs != nil {
		n.files.certs.closeRevoked() // n.conns lacks the admin API's connections, and those without a login
	}
}

// watchFiles applies changes to the watched files until the returned function is called.
func (n *Node) watchFiles() (stop func()) {
	ctx, cancel := context.WithCancel(n.ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		if n.opts.listen == nil {
			// A node without real sockets runs on fake time, which a wait for notifications would stop.
			filewatch.Run(ctx, n.log, n.reloads.watched, n.applyFiles)
		}
	}()
	return func() {
		cancel()
		select {
		case <-done:
		case <-time.After(time.Second): // an unresponsive file system or plugin must not block shutdown
		}
	}
}

// applyFiles loads the files whose sums have changed. It then also retries the rejected files, because one file can
// depend on another, as a certificate does on its key.
func (n *Node) applyFiles(sums map[string]filewatch.Sum) {
	r := &n.reloads
	r.mu.Lock()
	defer r.mu.Unlock()

	changed := maps.Clone(sums)
	maps.DeleteFunc(changed, func(path string, sum filewatch.Sum) bool {
		old, ok := r.sums[path]
		return ok && old == sum
	})
	if len(changed) == 0 {
		return
	}
	maps.Copy(r.sums, changed)
	if keys, isNew := r.reportRestart(); isNew && keys != nil {
		n.log.Warn("configuration changes need a restart", "keys", strings.Join(keys, ", "))
	}

	outcomes := map[int]error{} // by index in files
	files := r.files
	definitionsLoaded := false
	othersLoaded := false
	for i, f := range files {
		sum, settled := sums[f.Path]
		_, isChanged := changed[f.Path]
		if isClusterFile(f) || !settled {
			continue
		}
		if !isChanged && !r.problems.has("file "+f.Path) {
			continue
		}

		err := n.loadIfComplete(f, sum)
		if errors.Is(err, errStillChanging) {
			delete(r.sums, f.Path) // load it when it has settled again
			continue
		}
		if err != nil {
			if isChanged { // otherwise, the file's rejection has already been reported
				outcomes[i] = err
			}
			continue
		}
		outcomes[i] = nil
		if n.plugins.KindIn(f) != "" {
			definitionsLoaded = true
		} else {
			othersLoaded = true
		}
	}

	if definitionsLoaded {
		n.logMalformedLines()
		n.logEffectsOfFiles(n.access.adminSettings())
		n.syncFiles()
	}
	if othersLoaded {
		n.accessChanged()
	}
	for i, err := range outcomes { // only now, so that whoever sees the log line can rely on the change
		n.reportFile(files[i], err)
	}
}

var (
	errStillChanging = errors.New("the file changed while it was read")
	errCutShort      = errors.New("the file ends in the middle of a line; " +
		"if it is complete, add a newline or run 'broker reload'")
)

// loadIfComplete is like loadFile for a file that has settled with the given sum, but refuses one that seems half-written.
func (n *Node) loadIfComplete(f configs.File, sum filewatch.Sum) error {
	switch {
	case sum.Empty:
		// Many programs truncate a file before they write it, and an empty list of users, rules or tokens is valid.
		return errors.New("the file is empty; if that is intended, run 'broker reload'")
	case f.Setting.Key == "acl_file" && sum.CutShort: // it may be valid, but lack its deny rules
		return errCutShort
	}
	before := maps.Clone(n.files.defined)
	if err := n.loadFile(f); err != nil {
		return err
	}
	kind := n.plugins.KindIn(f)
	if kind == "" {
		return nil
	}
	if f.Setting.Key == "users_file" && sum.CutShort && len(n.malformedLines()) > 0 { // it may lack most users
		n.files.defined = before
		return errCutShort
	}
	// All files of a kind are read together, so a changed password file must not bring in a truncated users_file.
	emptiedOther := slices.ContainsFunc(n.reloads.watched(), func(path string) bool {
		return path != f.Path && before.hasEntriesFrom(kind, path) && !n.files.defined.hasEntriesFrom(kind, path)
	})
	if emptiedOther || filewatch.Read([]string{f.Path})[f.Path] != sum {
		n.files.defined = before
		return errStillChanging
	}
	return nil
}

// loadFile reads the current version of one file. The caller must then call syncFiles or accessChanged.
func (n *Node) loadFile(f configs.File) error {
	if isTLSFile(f) {
		err := n.files.reloadCertificates()
		if err != nil {
			n.accessChanged() // another listener may have loaded a new revocation list
		}
		return err
	}
	old := n.reloads.applied
	c, err := old.Reread(f)
	if err == nil && slices.ContainsFunc(c.Fields(), func(f configs.Field) bool { return f.Differs(old, c) }) {
		err = c.Check(n.plugins.Frontends())
	}
	if err == nil {
		err = n.plugins.ReloadSection(c.With(), f.Setting.Section)
	}
	if kind := n.plugins.KindIn(f); err == nil && kind != "" {
		err = n.files.defined.load(c, n.plugins, kind)
	}
	if err == nil {
		n.reloads.setApplied(c)
	}
	return err
}

func (n *Node) reportFile(f configs.File, err error) {
	if err != nil {
		problem := fmt.Sprintf("%s: %s is missing or invalid, so its previous version is in effect: see the log",
			f.Setting.Key, f.Path)
		n.reloads.problems.set("file "+f.Path, problem, f.Setting.Key)
		n.log.Error("file reload failed; keeping the previous version",
			"setting", f.Setting.Key, "file", f.Path, "error", err)
		return
	}
	n.reloads.problems.set("file "+f.Path, "")
	n.audit.Record(audit.Entry{Kind: audit.Changed, Protocol: "admin", Action: "file.reload", Resource: f.Path})
	n.log.Info("file reloaded", "setting", f.Setting.Key, "file", f.Path)
}

// unapplied describes where the node differs from its configuration.
func (n *Node) unapplied() []string {
	return slices.Concat(n.reloads.problems.list(), n.declared.problems.list(), n.definitionProblems(), n.malformedLines())
}

// checkConfiguration is the health check that reports what is unapplied. It never fails, because the node still
// serves clients, and all nodes of a cluster would fail together.
func (n *Node) checkConfiguration() (string, error) {
	all := n.unapplied()
	if len(all) == 0 {
		return "in effect", nil
	}
	return "needs attention: " + printable.Escape(strings.Join(all, "; "), ""), nil
}

// summarizeConfiguration is checkConfiguration for unauthenticated callers. It names no queue, topic or file.
func (n *Node) summarizeConfiguration() (string, error) {
	keys := append(n.reloads.problems.keys(), n.declared.problems.keys()...)
	for _, p := range n.definitions.Problems() {
		keys = append(keys, settingOf(p.Kind))
	}
	if len(n.malformedLines()) > 0 {
		keys = append(keys, settingOf(definitions.KindUser))
	}
	if len(keys) == 0 {
		return "in effect", nil
	}
	slices.Sort(keys)
	return "needs attention: " + strings.Join(slices.Compact(keys), ", ") + "; see the log, or run 'broker status'", nil
}
