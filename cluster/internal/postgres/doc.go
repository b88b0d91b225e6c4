// Package postgres is the sqllog.Driver for PostgreSQL 15 or later.
//
// The tables and procedures, which schema.sql defines, are created in the first schema of the search path, and stay
// there. Every session turns synchronous_commit on. Every append checks fsync, and notifies the readers, which wait
// with LISTEN.
package postgres
