// Package access implements the commands for users, permissions, quotas and policies, and "broker definitions".
package access
