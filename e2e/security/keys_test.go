package security

import (
	"fmt"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestSubscriptionsFollowTheirUserAcrossShards(t *testing.T) {
	tier.Integration(t)
	c := harness.StartShards(t, 2)
	f, member := sqsFixture(t), c.Shards[1].Primary()
	f.node = member.Node
	f.change("POST", "users", `{"name":"ann","rules":["queue all *","topic all sns/news"]}`)
	f.change("PUT", "permissions/user:bob", `{"rules":["topic write sns/news"]}`)
	addKey := func(id, user string) harness.SNSClient {
		f.change("POST", "access-keys", fmt.Sprintf(`{"id":%q,"user":%q,"secret":%q}`, id, user, password))
		client := f.sns(id)
		client.Key = aws.Credentials{AccessKeyID: id, SecretAccessKey: password}
		return client
	}
	subscriber := addKey("k1", "ann")
	must(t, subscriber.CreateTopic("news"))
	queues := []string{"a", "b", "c", "d", "e", "f"} // enough to cover both shards
	for _, queue := range queues {
		harness.CLI(t, f.node, "queue", "create", queue)
		must(t, errorOf(subscriber.Subscribe("news", queue)))
	}
	// Connect after the setup, because the broker closes a new connection that sends no request within 10 s.
	publisher := addKey("k2", "bob")
	// Only the message that follows the first removal arrives.
	for _, removed := range []string{"access-keys/k1", "users/ann"} {
		f.change("DELETE", removed, "")
		f.wantError(errorOf(subscriber.Publish("news", messageBody)), "status 403")
		must(t, errorOf(publisher.Publish("news", messageBody)))
		for _, queue := range queues {
			var q adminapi.Queue
			must(t, member.Get(adminapi.Spec(adminapi.GetQueue).At(queue).URL(), &q))
			if q.Stats.Messages != 1 {
				t.Errorf("after DELETE %s, queue %s has %d messages, want 1", removed, queue, q.Stats.Messages)
			}
		}
	}
}

func TestAClusterRemovesAUserOfItsFilesWithItsKeysAndRole(t *testing.T) {
	tier.Integration(t)
	const token = "0123456789abcdef"
	f := sqsFixture(t)
	config := f.write("cluster.yaml", `
users: [{name: ann, password: first-password}, {name: root, password: second-password}]
sqs: {access_keys: [{id: k1, user: ann, secret: key-secret}]}
admin: {roles: {admin: [ann, root]}, tokens: [{name: ci, role: admin, secret: `+token+`}]}`)
	c := harness.StartShardsWith(t, 1, func(m *harness.Member) { m.Token = token }, "--config", config)
	f.node = &harness.Node{Admin: "root:second-password@" + c.Shards[0].Primary().Addr("admin")}
	f.change("DELETE", "users/ann", "")
	f.wantError(errorOf(f.tryAdmin("GET", "/api/v1/users/ann", "")), "404")
	f.wantError(errorOf(f.tryAdmin("DELETE", "/api/v1/access-keys/k1", "")), "404")
}
