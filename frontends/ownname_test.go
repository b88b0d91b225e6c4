package frontends_test

import (
	"testing"

	"github.com/leasemq/broker/frontends"
)

func TestIsOwnName(t *testing.T) {
	for host, want := range map[string]bool{
		"localhost": true, "LOCALHOST:9324": true, "queue.localhost:9324": true, "broker:9324": true, "": true,
		"127.0.0.1": true, "127.0.0.1:9324": true, "[::1]:9324": true, "[::1]": true, "10.0.0.1:80": true,
		"host.docker.internal": true, "host.containers.internal": true, "sqs.test.svc.cluster.local": true,
		"localhost.localstack.cloud:4566": true, "sqs.eu-west-1.localhost.localstack.cloud": true, "notlocalhost.localstack.cloud": false,
		"sqs.us-east-1.amazonaws.com": true, "sqs.cn-north-1.amazonaws.com.cn": true, "eu-west-1.queue.amazonaws.com": true,
		"sqs.s3-us-west-2.amazonaws.com": false, "sqs.us-east-1.s3.amazonaws.com": false, "sqs.us-east-1.amazonaws.com.example.org": false,
		"leasemq.default:9324": true, "leasemq.shop.svc": true, "mq-0.mq-headless.shop.svc": true, "10-0-0-7.shop.pod.cluster.local": true,
		"proj-sqs-1.proj_default": true, "sqs.kube-system": true, "sqs.xn--p1ai": false, "sqs.prod": false, "a_b.example.org": false,
		"a.corp.example:80": true, "MQ.example.com": true, "corp.example": false, "a.mq.example.com": false, "my-site.example.": false,
		"example.org": false, "example.org:9324": false, "127.0.0.1.example.org": false, "localhost.": false, "a.localhost.example.org": false,
	} {
		if got := frontends.IsOwnName(host, []string{"*.Corp.example", "mq.example.com"}); got != want {
			t.Errorf("IsOwnName(%q) = %t, want %t", host, got, want)
		}
	}
}
