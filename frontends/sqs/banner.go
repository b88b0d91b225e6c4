package sqs

import (
	"cmp"
	"fmt"
)

// Banner returns AWS CLI commands for the startup banner.
func (p *Plugin) Banner(addrs map[string]string) []string {
	c, endpoint := &p.config, "http://"+addrs["sqs"]
	if addrs["sqs"] == "" {
		endpoint = "https://" + addrs["sqs_tls"]
	}
	id, secret := "x", "x"
	if len(c.AccessKeys) > 0 {
		id, secret = c.AccessKeys[0].ID, "..."
	}
	aws, queue := "aws --endpoint-url "+endpoint+" sqs ", endpoint+"/"+c.Account+"/orders"
	return []string{
		fmt.Sprintf("export AWS_ACCESS_KEY_ID=%s AWS_SECRET_ACCESS_KEY=%s AWS_DEFAULT_REGION=%s", id, secret, cmp.Or(c.SigningRegion, c.Region)),
		aws + "create-queue --queue-name orders",
		aws + "send-message --queue-url " + queue + " --message-body hello",
		aws + "receive-message --queue-url " + queue,
	}
}
