package postgres

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
)

var errSharedSession = errors.New("the connection pooler shares database sessions between clients; " +
	"connect to the database directly, or set the pooler to session mode")

// poolerRounds makes it unlikely that a busy pooler in transaction mode passes checkPooler by chance.
const poolerRounds = 4

// checkPooler fails unless conn keeps the server process pid to itself. Otherwise our settings would reach other
// applications. Poolers do not report their mode, so it opens a second connection, and watches for a process that moves
// from one to the other or is replaced. It leaves no state in any session.
func checkPooler(ctx context.Context, conn *pgx.Conn, pid int64) error {
	if pid == int64(conn.PgConn().PID()) {
		return nil // there is no pooler
	}
	other, err := pgx.ConnectConfig(ctx, conn.Config())
	if err != nil {
		return fmt.Errorf("check the mode of the connection pooler: %w", err)
	}
	defer other.Close(ctx)
	for range poolerRounds {
		// Two queries in a row reveal a pooler that uses its sessions in turn.
		for _, c := range []*pgx.Conn{other, conn, conn} {
			var got int64
			if err := c.QueryRow(ctx, "SELECT pg_backend_pid()", pgx.QueryExecModeExec).Scan(&got); err != nil {
				return fmt.Errorf("check the mode of the connection pooler: %w", err)
			}
			if (got == pid) != (c == conn) {
				return errSharedSession
			}
		}
	}
	return nil
}
