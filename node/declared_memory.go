package node

import (
	"context"
	"encoding/json/v2"
	"fmt"
	"reflect"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/declared"
)

// declaredRecords starts the names of the records that hold a declared.Memory, one for each entry.
const declaredRecords = "config/declared/"

// recordsPerCommit keeps a commit small, although a configuration can have tens of thousands of entries.
const recordsPerCommit = 500

func declaredRecord(k declared.Key) string {
	return declaredRecords + declared.Digest(fmt.Sprintf("%q %q %q", k.Section, k.Name, k.Part))
}

func loadDeclared(ctx context.Context, c *core.Client) (declared.Memory, error) {
	memory := declared.Memory{}
	err := c.Records(ctx, declaredRecords, "", func(_ string, value []byte) bool {
		var r declared.Remembered
		if json.Unmarshal(value, &r) == nil { // a forgotten entry stays as it is
			memory[r.Key] = r
		}
		return true
	})
	return memory, err
}

// storeDeclared writes the entries in which next differs from the stored memory.
func storeDeclared(ctx context.Context, c *core.Client, stored, next declared.Memory) error {
	var changed []declared.Key
	for k, r := range next {
		if !reflect.DeepEqual(r, stored[k]) {
			changed = append(changed, k)
		}
	}
	for k := range stored {
		if _, kept := next[k]; !kept {
			changed = append(changed, k)
		}
	}
	for keys := range slices.Chunk(changed, recordsPerCommit) {
		tx := c.Begin()
		for _, k := range keys {
			if err := writeDeclared(tx, next, k); err != nil {
				tx.Rollback()
				return err
			}
		}
		if _, err := tx.Commit(ctx); err != nil {
			return err
		}
	}
	return nil
}

func writeDeclared(tx *core.Tx, memory declared.Memory, k declared.Key) error {
	r, exists := memory[k]
	if !exists {
		return tx.DropRecord(declaredRecord(k))
	}
	b, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return tx.PutRecord(declaredRecord(k), b)
}
