package serve

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/activemq"
	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/cmd/cli/internal/mosquitto"
	"github.com/leasemq/broker/cmd/cli/internal/notes"
	"github.com/leasemq/broker/cmd/cli/internal/setup"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/configs/elasticmq"
	"github.com/leasemq/broker/frontends/bridge"
	"github.com/leasemq/broker/internal/fsync"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/internal/textfile"
	"github.com/leasemq/broker/node"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

func newConfigConvertCommand(std command.Streams, list []plugins.Plugin) *cobra.Command {
	var from string
	var a activeMQConversion
	cmd := &cobra.Command{
		Use:   "convert FILE",
		Short: "Convert the configuration of ElasticMQ, Mosquitto or ActiveMQ",
		Long: "For ElasticMQ and Mosquitto, prints the settings of FILE as YAML. To use FILE without converting it, run\n" +
			"'broker --import FILE'. For Mosquitto, it also writes an admin token and the bridges' passwords to a\n" +
			"directory. If a line cannot be converted, it prints and writes nothing.\n\n" +
			"For ActiveMQ Classic, writes broker.yaml, the users and the ACL to a directory, and overwrites nothing.\n" +
			"If activemq.xml has a security setting that cannot be converted, it writes no files.\n\n" +
			"Warnings about unsupported or changed settings go to standard error.",
		Args: cobra.ExactArgs(1),
	}
	flags := cmd.Flags()
	flags.StringVar(&from, "from", "elasticmq", "`SERVER` that the file was written for: elasticmq, mosquitto or activemq")
	flags.StringVar(&a.dir, "out", setup.DefaultInitDir, "Mosquitto and ActiveMQ: `DIR` to write the files to")
	flags.StringArrayVarP(&a.properties, "property", "D", nil,
		"ActiveMQ: value of a placeholder, as `NAME=VALUE`; repeatable")
	flags.StringVar(&a.clientCA, "client-ca", "",
		"ActiveMQ: PEM `FILE` that replaces the trust store for needClientAuth")
	cmd.RunE = command.Action(func(_ *cobra.Command, args []string) error {
		switch {
		case from == "activemq":
			return a.run(std, args[0], list)
		case from != "elasticmq" && from != "mosquitto":
			return command.Failf(command.ExitUsage,
				"unsupported --from value %q: use elasticmq, mosquitto or activemq", from)
		case filepath.Ext(args[0]) == ".xml", flags.Changed("property"), flags.Changed("client-ca"):
			return command.Failf(command.ExitUsage, "XML files, --property and --client-ca need --from activemq")
		case from == "mosquitto", !flags.Changed("from") && mosquitto.Recognize(args[0]):
			return convertMosquitto(std, args[0], a.dir, list)
		case flags.Changed("out"):
			return command.Failf(command.ExitUsage, "--out needs --from mosquitto or --from activemq")
		}
		return convertElasticMQ(std, args[0], list)
	})
	return cmd
}

func convertElasticMQ(std command.Streams, file string, list []plugins.Plugin) error {
	// The ElasticMQ file may refer to environment variables as ${NAME}, so pass the environment to the importer.
	// Leave out BROKER_* variables, so that this machine's settings do not appear in the output.
	environ := slices.DeleteFunc(os.Environ(), func(kv string) bool { return strings.HasPrefix(kv, configs.EnvPrefix) })
	loaded, err := configs.Load(configs.Sources{Import: elasticmq.Importer(file, environ)},
		pluginhost.Sections(list)...)
	PrintWarnings(std.Err, loaded)
	if err != nil {
		return command.Fail(command.ExitUsage, err)
	}
	if err := node.Check(&configs.Loaded{Config: loaded.Config}, list); err != nil {
		command.PrintEscaped(std.Err, "warning: the broker will not start until these errors are fixed:\n%v\n", err)
	}
	return writeChanged(std.Out, loaded.Config)
}

// writeChanged prints the settings that differ from their defaults.
func writeChanged(w io.Writer, c configs.Config) error {
	return configs.Write(w, c, func(f configs.Field) bool { return f.Text(c) != f.Default }, nil)
}

// convertMosquitto prints the settings that --import would use, and moves their secrets to files in dir.
func convertMosquitto(std command.Streams, file, dir string, list []plugins.Plugin) error {
	loaded, err := mosquitto.Load(file, configs.Sources{}, pluginhost.Sections(list)...)
	PrintWarnings(std.Err, loaded)
	if err = errors.Join(err, node.Check(loaded, list)); err != nil {
		return command.Fail(command.ExitUsage, err)
	}
	if dir, err = filepath.Abs(dir); err != nil {
		return err
	}
	c := loaded.Config
	tokenFile := filepath.Join(dir, adminTokenFile)
	c.Admin.Tokens = []configs.AdminToken{{Name: adminTokenName, Role: "admin", SecretFile: tokenFile}}
	secrets := map[string]configs.Secret{tokenFile: savedOrNewToken(tokenFile, filepath.Join(c.Storage.Dir, adminTokenFile))}
	if bridges, ok := c.Section("bridge").(*bridge.Config); ok {
		for i := range bridges.Remotes {
			if r := &bridges.Remotes[i]; r.Password != "" {
				r.PasswordFile = filepath.Join(dir, r.Name+".password")
				secrets[r.PasswordFile] = r.Password
				r.Password = ""
			}
		}
	}
	copies, err := mosquitto.ReplaceCertificates(&c, dir)
	if err != nil {
		return command.Fail(command.ExitUsage, err)
	}

	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	for _, file := range copies {
		if err := fsync.ReplaceFile(file.Path, file.Text); err != nil {
			return err
		}
		command.PrintEscaped(std.Err,
			"warning: the result refers to %s, which has the certificates that Mosquitto uses for %s; "+
				"when you renew them, update the new file\n", file.Path, file.Original)
	}
	for _, path := range command.SortedKeys(secrets) {
		if err := saveSecret(path, secrets[path]); err != nil {
			return err
		}
		command.PrintEscaped(std.Err, "the result refers to the secret in %s\n", path)
	}
	return writeChanged(std.Out, c)
}

// activeMQConversion holds the flags for --from activemq.
type activeMQConversion struct {
	dir, clientCA string
	properties    []string
}

func (a *activeMQConversion) run(std command.Streams, file string, list []plugins.Plugin) error {
	result, err := a.convert(file)
	if err == nil {
		err = checkConverted(result.Files, list)
	}
	if err != nil {
		return command.Fail(command.ExitUsage, errors.Join(err, errors.New("nothing was written")))
	}
	var report strings.Builder
	counts := map[notes.Kind]int{}
	for _, note := range result.Notes {
		command.PrintEscaped(&report, "%s\n", note.String())
		counts[note.Kind]++
	}
	result.Files["report.txt"] = report.String()
	if err := setup.CreateFiles(a.dir, result.Files); err != nil {
		return err
	}
	fmt.Fprint(std.Err, report.String())
	_, err = fmt.Fprintf(std.Out,
		"Review %s (%d not supported, %d changed, %d not needed), and then run:\n  %s\n",
		filepath.Join(a.dir, "report.txt"), counts[notes.NotSupported],
		counts[notes.Changed], counts[notes.NotNeeded],
		printable.Command("broker", "--config", filepath.Join(a.dir, activemq.ConfigFile)))
	return err
}

func (a *activeMQConversion) convert(file string) (*activemq.Result, error) {
	properties, err := command.ParsePairs("--property", a.properties)
	if err != nil {
		return nil, err
	}
	options := activemq.Options{Properties: properties, Environ: os.Environ()}
	if a.clientCA != "" {
		pem, err := textfile.ReadPEM(a.clientCA)
		if err != nil {
			return nil, err
		}
		options.ClientCA = string(pem)
	}
	result, err := activemq.Convert(file, options)
	if err != nil || !result.NeedsCertificate {
		return result, err
	}
	ca, root, err := setup.GenerateCA()
	if err != nil {
		return nil, fmt.Errorf("generate the CA: %w", err)
	}
	server, err := ca.GenerateServer([]string{"localhost", "127.0.0.1"})
	if err != nil {
		return nil, err
	}
	result.Files[setup.CAFile] = root.Cert
	result.Files[activemq.CertificateFile] = server.Cert
	result.Files[activemq.KeyFile] = server.Key
	return result, nil
}

// checkConverted makes the checks of "config check" on a private, temporary copy of the files.
func checkConverted(files map[string]string, list []plugins.Plugin) error {
	dir, err := os.MkdirTemp("", "leasemq-convert")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if err := setup.CreateFiles(dir, files); err != nil {
		return err
	}
	// The data directory may be on another machine, so its file system is not checked.
	sources := configs.Sources{
		File: filepath.Join(dir, activemq.ConfigFile),
		Set:  []string{"storage.shared=false", "storage.dir=" + filepath.Join(dir, "data")},
	}
	loaded, err := configs.Load(sources, pluginhost.Sections(list)...)
	if err = errors.Join(err, node.Check(loaded, list)); err == nil {
		_, err = node.CheckFiles(loaded.Config, list)
	}
	if err != nil {
		return fmt.Errorf("the converted configuration would be invalid:\n%s",
			strings.ReplaceAll(err.Error(), dir+string(filepath.Separator), ""))
	}
	return nil
}
