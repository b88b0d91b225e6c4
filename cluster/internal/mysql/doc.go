// Package mysql is the sqllog.Driver for MySQL 8.0 and MariaDB 10.11 or later, with InnoDB.
//
// The tables and procedures, which schema.sql defines, are in the database that the URL names. The records of one
// append are concatenated, each after its length as a uvarint, and stored as a group. A group is one row, or several if
// it exceeds max_allowed_packet.
//
// A visible row is never assumed to be confirmed. Without a binary log, InnoDB shows a commit before it is on disk, and
// semi-synchronous replication can show it before a replica has it.
//
// # Named locks
//
// The names of a log's locks start with the session variable @log.
//   - The write lock is held during an append or a confirmation, until the commit has returned. A session that waits for
//     a replica outlives its client, so without this lock each retry would use up another connection.
//   - The maintenance lock is held during a trim or a change of the generation, because TRUNCATE releases row locks.
//   - A notification lock, named after the last record, takes the place of PostgreSQL's LISTEN. The writer holds it until
//     its next append, and readers wait for it with a timeout. It is the only lock that outlasts a call. It protects
//     nothing, so a frozen writer that keeps it blocks no append, read or trim.
package mysql
