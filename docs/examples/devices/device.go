package main

import (
	"context"
	"fmt"

	mqtt "github.com/eclipse/paho.mqtt.golang"
)

const atLeastOnce = 1 // MQTT QoS

// runDevice reports one temperature and waits for a command.
func runDevice(ctx context.Context, brokerURL, id, temperature string) error {
	ctx, done := context.WithCancel(ctx)
	defer done()
	options := mqtt.NewClientOptions().AddBroker(brokerURL).SetClientID(id).SetCleanSession(false)
	// Set the handler before connecting, because a persistent session delivers its waiting commands at once.
	options.SetDefaultPublishHandler(func(_ mqtt.Client, m mqtt.Message) {
		fmt.Printf("%s: received %q\n", id, m.Payload())
		done() // a real device would keep running
	})

	client := mqtt.NewClient(options)
	if err := wait(client.Connect()); err != nil {
		return err
	}
	defer client.Disconnect(250)
	if err := wait(client.Subscribe("devices/"+id+"/down", atLeastOnce, nil)); err != nil {
		return err
	}
	if err := wait(client.Publish("devices/"+id+"/up", atLeastOnce, false, temperature)); err != nil {
		return err
	}
	<-ctx.Done()
	return nil
}

func wait(token mqtt.Token) error {
	token.Wait()
	return token.Error()
}
