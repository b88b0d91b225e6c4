package frontends_test

import (
	"net"
	"testing"

	"github.com/leasemq/broker/frontends"
)

func TestIsOwnName(t *testing.T) {
	loopback := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 9324}
	for host, want := range map[string]bool{
		"localhost": true, "LOCALHOST:9324": true, "queue.localhost:9324": true, "broker:9324": true, "": true,
		"127.0.0.1": true, "127.0.0.1:9324": true, "[::1]:9324": true, "[::1]": true, "10.0.0.1:80": true,
		"host.docker.internal": true, "host.containers.internal": true, "sqs.test.svc.cluster.local": true,
		"localhost.localstack.cloud:4566": true, "sqs.eu-west-1.localhost.localstack.cloud": true, "notlocalhost.localstack.cloud": false,
		"sqs.us-east-1.amazonaws.com": true, "sqs.cn-north-1.amazonaws.com.cn": true, "eu-west-1.queue.amazonaws.com": true,
		"sqs.s3-us-west-2.amazonaws.com": false, "sqs.us-east-1.s3.amazonaws.com": false, "sqs.us-east-1.amazonaws.com.example.org": false,
		"example.org": false, "example.org:9324": false, "127.0.0.1.example.org": false, "localhost.": false, "a.localhost.example.org": false,
	} {
		if got := frontends.IsOwnName(host, loopback); got != want {
			t.Errorf("IsOwnName(%q) on loopback = %t, want %t", host, got, want)
		}
		if !frontends.IsOwnName(host, &net.TCPAddr{IP: net.IPv4(10, 0, 0, 1), Port: 9324}) {
			t.Errorf("IsOwnName(%q) on a non-loopback address = false, want true", host)
		}
	}
}
