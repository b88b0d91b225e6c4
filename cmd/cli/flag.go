package cli

import (
	"errors"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/configs"
)

// durationFlag is a flag in the configuration's duration syntax, such as 30s or 4d.
type durationFlag time.Duration

// addDuration adds a flag that sets d.
func addDuration(cmd *cobra.Command, d *time.Duration, name, usage string) {
	cmd.Flags().VarPF((*durationFlag)(d), name, "", usage).DefValue = "" // the usage text already states the default
}

// newDuration adds a flag whose default the help shows, and returns its value.
func newDuration(cmd *cobra.Command, name string, d time.Duration, usage string) *time.Duration {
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
