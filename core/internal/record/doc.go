// Package record encodes and decodes the values that the core stores, apart from messages. The engine and the offline
// repair share it. Every value starts with a version byte, and storage/FORMAT.md describes the layouts.
package record
