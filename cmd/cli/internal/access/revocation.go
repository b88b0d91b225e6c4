package access

import (
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// revokingOperations lists the IDs of the operations that can take access away.
var revokingOperations = []string{
	adminapi.DeleteUser.ID, adminapi.DisableUser.ID, adminapi.UpdateUser.ID, adminapi.DeleteAccessKey.ID,
	adminapi.PutPermission.ID, adminapi.DeletePermission.ID,
}

// requestRevokes reports whether a request can take access away.
func requestRevokes(operation string, body any) bool {
	key, _ := body.(adminapi.NewAccessKey)
	addsRules := len(key.Rules) > 0 // which can be deny rules
	return key.Replace || addsRules || slices.Contains(revokingOperations, operation)
}

// changesRevoke reports whether the changes of an import or of applied files can take access away. An empty list can,
// because the command may be repeating a revocation.
func changesRevoke(changes []string) bool {
	return len(changes) == 0 || slices.ContainsFunc(changes, func(change string) bool {
		verb, subject, _ := strings.Cut(change, " ")
		adds := verb == "add" || verb == "create"
		return !adds || strings.HasPrefix(subject, "permission ")
	})
}

// checkShardsReached fails a revocation that has missed a shard, because that shard may still admit the client.
func checkShardsReached(revokes bool, res adminapi.Outcome) error {
	if !revokes || !res.MissesShards() {
		return nil
	}
	return fmt.Errorf("shard %d may still grant the previous access; 'broker shard ls' says why it lacks the change",
		res.PendingShards[0])
}
