package amqp

import (
	"testing"
	"time"

	goamqp "github.com/Azure/go-amqp"

	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
)

func TestForeignExpiryCountsFromTheRemotesClock(t *testing.T) {
	const advanced = 48 * time.Hour
	now := time.Now()
	m := goamqp.NewMessage([]byte("m"))
	m.Properties = &goamqp.MessageProperties{AbsoluteExpiryTime: new(now.Add(time.Hour))}
	encoded, err := m.MarshalBinary()
	if err != nil {
		t.Fatal(err)
	}
	var s convert.Sections
	if err := s.Parse(encoded); err != nil {
		t.Fatal(err)
	}
	c := conn{o: driver.Options{
		MaxBodyBytes:     1000,
		Now:              now.Add(advanced).UnixMilli,
		ExpiryFromSender: func(at int64) int64 { return at + advanced.Milliseconds() },
	}}
	var in driver.Incoming
	if err := c.decode(&s, &in); err != nil {
		t.Fatal(err)
	}
	if left := time.Duration(in.Message.ExpiresAt-c.o.Now()) * time.Millisecond; left != time.Hour {
		t.Errorf("the message has %v left, want an hour", left)
	}
}
