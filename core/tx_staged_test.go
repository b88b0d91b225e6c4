package core_test

import (
	"bytes"
	"encoding/gob"
	"errors"
	"net"
	"testing"

	"github.com/leasemq/broker/core"
)

// commitEncoded encodes and decodes the transaction's content, and commits the copy as c.
func commitEncoded(t *testing.T, tx *core.Tx, c *core.Client) (result core.TxResult, err error) {
	t.Helper()
	var wire bytes.Buffer
	var staged core.StagedTx
	requireOK(t, gob.NewEncoder(&wire).Encode(tx.Staged()))
	requireOK(t, gob.NewDecoder(&wire).Decode(&staged))
	done := make(chan error, 1)
	if err := staged.Commit(c, func(r core.TxResult, err error) { result = r; done <- err }); err != nil {
		return result, err
	}
	err = <-done
	return result, err
}

func TestStagedTxCommitsOnAnotherEngine(t *testing.T) {
	entry, owner, ctx := openHookNode(t), openHookNode(t), t.Context()
	_, err := owner.client.Publish(ctx, "b", messagesWithBodies("held"), nil)
	requireOK(t, err)
	held := core.Settlement{Receipt: expectBodies(t, owner.client, "b", "held")[0].Receipt}
	old := owner.client.Begin()
	requireOK(t, old.PutRecord("test/dropped", []byte("old")))
	_, err = old.Commit(ctx)
	requireOK(t, err)

	operator := entry.engine.Client(core.Principal{Broker: true, Remote: &net.TCPAddr{}, Valid: func() bool { return true }})
	tx := entry.client.Begin()
	requireOK(t, errors.Join(
		tx.Publish("a", core.Message{}),
		tx.Publish("a", core.Message{Body: []byte("topic:b")}),
		tx.PublishTopicAs(operator, core.TopicPublish{Topic: "secret", Messages: messagesWithBodies("will")}),
		tx.SettleHeld("b", held), tx.PutRecord("test/empty", nil), tx.DropRecord("test/dropped")))
	tx.Staged().Ops[0].Message.Body = []byte("reject") // a second interception would refuse this body
	tx.Deduplicate("p", 1)
	for _, duplicate := range []bool{false, true} {
		r, err := commitEncoded(t, tx, owner.client)
		if err != nil || r.Duplicate != duplicate || !duplicate && (len(r.Published) != 2 || len(r.Topics) != 1) {
			t.Fatalf("got %+v and error %v, want duplicate = %v", r, err, duplicate)
		}
	}
	expectBodies(t, entry.client, "a")
	expectBodies(t, owner.client, "a", "reject")
	expectBodies(t, owner.client, "b", "topic:b")
	expectBodies(t, owner.engine.Client(core.Principal{Broker: true}), "secret", "will")
	for name, want := range map[string]bool{"test/empty": true, "test/dropped": false} {
		if value, err := owner.client.Record(ctx, name); err != nil || (value != nil) != want {
			t.Errorf("record %s: got %q and error %v, want it to exist = %v", name, value, err, want)
		}
	}

	tx.Deduplicate("p", 2)
	if _, err := commitEncoded(t, tx, owner.client); !errors.Is(err, core.ErrNotHeld) {
		t.Errorf("settling a deleted message: got %v, want ErrNotHeld", err)
	}
	if _, err := commitEncoded(t, tx, owner.engine.Client(core.Principal{Name: "eve"})); !errors.Is(err, core.ErrForbidden) {
		t.Errorf("committing as a user without permissions: got %v, want ErrForbidden", err)
	}
}
