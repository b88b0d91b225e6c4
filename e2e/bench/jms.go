package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"
)

const defaultJMSPriority = 4

// jmsOptions holds the settings that the OpenWire and AMQP drivers share.
type jmsOptions struct {
	Prefetch   int32 `json:"prefetch"`
	Persistent bool  `json:"persistent"`
	Reply      bool  `json:"reply,omitempty"`

	o                  *options
	username, password string
}

func (j *jmsOptions) addFlags(cmd *cobra.Command, defaultTarget string) {
	o := j.o
	o.addServerFlags(cmd, defaultTarget)
	o.addPushFlags(cmd)
	f := cmd.Flags()
	f.IntVar(&o.Producers, "producers", 4, "number of producer connections")
	f.IntVar(&o.Consumers, "consumers", 4, "number of consumer connections; 0 to only send")
	f.IntVar(&o.Destinations, "queues", 4, "number of queues")
	f.Int32Var(&j.Prefetch, "prefetch", 1000, "maximum unacknowledged messages per consumer")
	f.BoolVar(&j.Persistent, "persistent", true, "send persistent messages")
	f.BoolVar(&j.Reply, "reply", false,
		"return each body to its producer's temporary queue as a non-persistent reply, and count the replies")
	f.StringVar(&j.username, "username", "", "user name")
	f.StringVar(&j.password, "password", "", "password")
}

func (j *jmsOptions) configure() error {
	o := j.o
	if o.Secure {
		j.username = secureUser
		j.password = securePassword
	}
	if j.Prefetch < 1 {
		return fmt.Errorf("invalid --prefetch %d: use at least 1", j.Prefetch)
	}
	paired := o.Producers == o.Destinations && o.Consumers == o.Destinations
	if j.Reply && !paired {
		return errors.New("--reply requires one producer and one consumer per queue")
	}
	return nil
}

func (*jmsOptions) setup(context.Context) error   { return nil }
func (*jmsOptions) cleanup(context.Context) error { return nil }
