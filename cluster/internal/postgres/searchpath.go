package postgres

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
)

var errAmbiguousSchema = errors.New("cannot tell which schema to use")

// schemaChoice keeps a pool's connections in the schema that has the log's tables. The search path alone cannot do that:
// it changes with ALTER ROLE, and its first schema changes with CREATE SCHEMA, even in an open session.
type schemaChoice struct {
	prefix string
	used   atomic.Value // name of the schema of the latest connection
}

// apply reduces the search path of a new connection to one schema.
func (c *schemaChoice) apply(ctx context.Context, conn *pgx.Conn) error {
	// Tables that are outside the search path and belong to another role are those of another installation.
	const query = `SELECT coalesce(current_schema(), ''), current_schemas(false)::text[], ARRAY(
		SELECT nspname::text FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
		WHERE relname = $1 AND (nspname = ANY(current_schemas(false)) OR pg_has_role(relowner, 'USAGE')) ORDER BY 1)`
	var name string
	var path, found []string
	if err := conn.QueryRow(ctx, query, c.prefix+"_head").Scan(&name, &path, &found); err != nil {
		return err
	}
	switch used, _ := c.used.Load().(string); {
	case slices.Contains(found, used):
		name = used
	case len(found) > 1:
		return fmt.Errorf("%w: the schemas %s each have tables %s_*; drop or rename those that are not in use",
			errAmbiguousSchema, strings.Join(found, ", "), c.prefix)
	case len(found) == 1 && !slices.Contains(path, found[0]):
		return fmt.Errorf("%w: the tables %s_* are in the schema %s, which is not in the search_path; "+
			"add it, or use another cluster.name to start without their data", errAmbiguousSchema, c.prefix, found[0])
	case len(found) == 1:
		name = found[0]
	}
	c.used.Store(name)
	_, err := conn.Exec(ctx, "SELECT set_config('search_path', quote_ident($1), false)", name)
	return err
}
