package setup

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"slices"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/node"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

// convertOptions holds the arguments of "broker init --cluster --from".
type convertOptions struct {
	From, Dir, CAKey string
	Hosts            []string
	Nodes            []initNode
}

// conversion derives the files of a cluster from those of a standalone broker.
type conversion struct {
	convertOptions
	source       *standalone
	certificates clusterCertificates

	clusterName, clusterSecret string
	adminToken                 string
	newToken                   bool // the standalone broker has no token with the admin role

	configs []configs.Config  // in the order of Nodes
	files   map[string]string // by path, relative to Dir
	notes   []string          // what the user must know about the differences
}

// convert writes the files of the cluster, and prints the remaining steps. After an error, it leaves no files.
func convert(out io.Writer, o convertOptions, list []plugins.Plugin) error {
	// Checking a configuration overwrites the plugins' settings, so copy their defaults first.
	sections := configs.Default(pluginhost.Sections(list)...).Sections()
	c := &conversion{
		convertOptions: o, clusterName: newClusterName(), clusterSecret: newClusterSecret(), files: map[string]string{},
	}
	if err := c.plan(sections); err != nil {
		return command.Fail(command.ExitUsage, err)
	}
	if err := createAndCheck(o.Dir, c.files, func() error { return c.check(sections, list) }); err != nil {
		return err
	}
	_, err := io.WriteString(out, c.instructions())
	return err
}

// plan prepares all files in memory.
func (c *conversion) plan(sections []configs.Section) (err error) {
	if c.source, err = readStandalone(c.From, sections); err != nil {
		return err
	}
	for _, n := range c.Nodes {
		if c.source.contains(filepath.Join(c.Dir, n.Name)) {
			return fmt.Errorf("writing to %s would change %s; name a directory outside it, as in "+
				"'broker init NEW-DIR --cluster --from DIR'", c.Dir, c.source.dir)
		}
	}
	if c.certificates, err = convertCertificates(c.source, c.convertOptions); err != nil {
		return err
	}
	maps.Copy(c.files, c.certificates.operatorFiles())
	if c.adminToken, err = c.source.adminToken(); err != nil {
		return err
	}
	if c.adminToken == "" {
		c.adminToken = rand.Text()
		c.newToken = true
	}
	for _, n := range c.Nodes {
		if err := c.addNode(n, sections); err != nil {
			return err
		}
	}
	if err := c.checkPorts(); err != nil {
		return err
	}
	return errors.Join(c.addEnvFiles(), c.addDefinitionKeys())
}

// addNode prepares the directory of one node.
func (c *conversion) addNode(n initNode, sections []configs.Section) error {
	document := c.source.document
	config := document.Config()
	if n.Witness {
		var err error
		// The broker's comments stay behind too, because they can contain former secrets.
		if document, err = configs.ParseDocument(configFile, witnessComment, sections...); err != nil {
			return err
		}
		config = witnessSettings(config, document.Config())
	}
	files := c.certificates.nodeFiles(n)
	files[clusterSecretFile] = c.clusterSecret + "\n"
	if c.newToken {
		files[adminTokenFile] = c.adminToken + "\n"
	}
	c.dropStandaloneSettings(&config, configs.Default(sections...))
	if err := errors.Join(c.copyFiles(&config, n, files), c.moveListeners(&config, n)); err != nil {
		return err
	}
	c.addClusterSettings(&config, n)
	text, err := document.Format(config)
	if err != nil {
		return err
	}
	files[configFile] = text
	for name, text := range files {
		c.files[filepath.Join(n.Name, name)] = text
	}
	c.configs = append(c.configs, config)
	return nil
}

// addDefinitionKeys gives the first node the key that decrypts the access keys from the API. No backup contains it, and a
// restore leaves it in place.
func (c *conversion) addDefinitionKeys() error {
	keys, err := c.source.definitionKeys()
	for name, text := range keys {
		c.files[filepath.Join(c.Nodes[0].Name, dataDir, name)] = text
	}
	if len(keys) == 0 {
		c.notef("If access keys were added with the CLI, console or API, copy definitions.key from the broker's data "+
			"directory to that of %s before you start it. That file was not found.", c.Nodes[0].Name)
	}
	return err
}

// check loads the written files as the nodes will.
func (c *conversion) check(sections []configs.Section, list []plugins.Plugin) error {
	for _, n := range c.Nodes {
		loaded, err := configs.Load(configs.Sources{File: filepath.Join(c.Dir, n.Name, configFile)}, sections...)
		if err == nil {
			err = node.Check(loaded, list)
		}
		if err == nil {
			_, err = node.CheckFiles(loaded.Config, list)
		}
		if err != nil {
			return command.Fail(command.ExitUsage, fmt.Errorf("node %s would not start, so nothing was written; "+
				"correct %s, and add any settings that the broker gets from flags or variables:\n%w",
				n.Name, c.source.path, err))
		}
	}
	return nil
}

// notef records a note for the user, once.
func (c *conversion) notef(format string, args ...any) {
	if note := fmt.Sprintf(format, args...); !slices.Contains(c.notes, note) {
		c.notes = append(c.notes, note)
	}
}
