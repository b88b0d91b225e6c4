// Package recovery decides whose data a cluster keeps. It has no network, clock or file system: package replica gathers
// the reports, and executes the step that a decision returns. A simulation drives the same decisions in the tests.
//
// A node passes through the decisions in this order:
//   - [Admit] and [Record]: may this data directory vote under a log member's name?
//   - [Start], then [Bootstrap], [Restore] or [Resume]: may this store follow the log?
//   - [Sources] and [Install]: whose snapshot replaces a store that cannot, and must that store be kept?
//   - [ConfirmReseed]: may this store replace the log?
//
// Every report may be stale, and a node that does not respond may have the newest data. A step that discards data
// therefore names the positions that it assumes, and must fail if one of them has changed. See ADR 32.
package recovery
