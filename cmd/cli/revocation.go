package cli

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
	return key.Replace || slices.Contains(revokingOperations, operation)
}

// changeRevokes reports whether an entry of adminapi.ApplyResult.Changes can take access away.
func changeRevokes(change string) bool {
	return !strings.HasPrefix(change, "add ") || strings.HasPrefix(change, "add permission ")
}

// checkShardsReached fails a revocation that has missed a shard, because that shard may still admit the client.
func checkShardsReached(revokes bool, res adminapi.Outcome) error {
	if !revokes || len(res.PendingShards) == 0 {
		return nil
	}
	return fmt.Errorf("shard %d may still grant the previous access; 'broker shard ls' says why it has not got the change",
		res.PendingShards[0])
}
