package command

import (
	"errors"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/broker/configs"
)

// durationFlag is a flag in the configuration's duration syntax, such as 30s or 4d.
type durationFlag time.Duration

// AddDuration adds a flag that sets d.
func AddDuration(cmd *cobra.Command, d *time.Duration, name, usage string) {
	cmd.Flags().VarPF((*durationFlag)(d), name, "", usage).DefValue = "" // the usage text already states the default
}

// NewDuration adds a flag whose default the help shows, and returns its value.
func NewDuration(cmd *cobra.Command, name string, d time.Duration, usage string) *time.Duration {
	cmd.Flags().Var((*durationFlag)(&d), name, usage)
	return &d
}

// String implements pflag.Value.
func (d *durationFlag) String() string { return time.Duration(*d).String() }

// Set implements pflag.Value.
func (d *durationFlag) Set(s string) error {
	v, err := configs.ParseDuration(s)
	if err != nil {
		return errors.New("not a duration such as 100ms, 30s or 4d")
	}
	*d = durationFlag(v)
	return nil
}

// Type implements pflag.Value. The help shows the result as the placeholder for the flag's value.
func (d *durationFlag) Type() string { return "duration" }

var integerType = regexp.MustCompile(`^u?int\d*$`)

// TightenFlags makes the integer flags of cmd and its subcommands decimal, and checks the flags that take a path.
func TightenFlags(cmd *cobra.Command) {
	tighten := func(f *pflag.Flag) {
		placeholder, _ := pflag.UnquoteUsage(f)
		switch kind := f.Value.Type(); {
		case integerType.MatchString(kind):
			f.Value = decimalFlag{f.Value}
		case kind == "string" && (placeholder == "FILE" || placeholder == "DIR"):
			f.Value = pathFlag{f.Value}
		}
	}
	cmd.Flags().VisitAll(tighten)
	cmd.PersistentFlags().VisitAll(tighten)
	for _, sub := range cmd.Commands() {
		TightenFlags(sub)
	}
}

// decimalFlag is an integer flag for which 010 means 10. Package pflag would read that as octal.
type decimalFlag struct{ pflag.Value }

// Set implements pflag.Value.
func (d decimalFlag) Set(s string) error {
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil {
		return errors.New("not a whole number")
	}
	return d.Value.Set(strconv.FormatInt(n, 10))
}

// pathFlag refuses a path such as the one in --data=~/data, which shells do not expand.
type pathFlag struct{ pflag.Value }

// Set implements pflag.Value.
func (p pathFlag) Set(s string) error {
	if err := configs.CheckPath(s); err != nil {
		return err
	}
	return p.Value.Set(s)
}

var (
	// pairList matches an argument that is nothing but pairs, such as team=a,env=b.
	pairList = regexp.MustCompile(`^[^=,]+=[^=,{\["]*(,[\pL\w.:/@-]+=[^=,]*)+$`)
	// secondPair matches an argument whose value seems to include another pair. A value that is JSON, or that starts with a
	// pair of its own as in subject=CN=ann,O=example, does not.
	secondPair = regexp.MustCompile(`^[^=]+=[^={\["]*,\s*[\pL\w.:/@-]+=`)
)

// ParsePairs parses NAME=VALUE arguments, and comma-separated lists of them. Any other comma is part of the value, and so is
// one after a backslash.
func ParsePairs(flag string, list []string) (map[string]string, error) {
	out := map[string]string{}
	for _, argument := range list {
		const escapedComma = "\x00" // no argument can contain it
		text := strings.ReplaceAll(argument, `\,`, escapedComma)
		pairs := []string{text}
		if pairList.MatchString(text) {
			pairs = strings.Split(text, ",")
		} else if secondPair.MatchString(text) {
			return nil, Failf(ExitUsage, `%s %q looks like several pairs; repeat the flag for each, or write \, for a comma`,
				flag, argument)
		}
		for _, pair := range pairs {
			pair = strings.ReplaceAll(pair, escapedComma, ",")
			name, value, ok := strings.Cut(pair, "=")
			if !ok || strings.TrimSpace(name) == "" {
				return nil, Failf(ExitUsage, "%s %q is not of the form NAME=VALUE", flag, pair)
			}
			out[name] = value
		}
	}
	return out, nil
}
