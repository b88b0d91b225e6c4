// Package command holds what all commands share: the client of the admin API, output formats, flags, confirmation
// prompts and exit codes. It imports no package that defines commands.
package command
